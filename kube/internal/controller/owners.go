package controller

import (
	"cmp"
	"context"
	"slices"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// dependentsTimeout is how long the hand-over waits for an object that cannot be listed or changed.
const dependentsTimeout = 20 * time.Second

// witness returns an empty Lease that has the pod's owners while no pod has them. The garbage collector treats it as it
// would the pod, which is the only way to tell afterwards whether an owner was deleted with its dependents or without.
func (m *migration) witness() *coordinationv1.Lease {
	return &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: m.Namespace, Name: "pagurus-" + string(m.UID)}}
}

// noteOwners records those of the first source, which may be adopted or orphaned at any time.
func (m *migration) noteOwners(ctx context.Context, source *corev1.Pod) error {
	if source == nil || metav1.IsControlledBy(source, m) || equality.Semantic.DeepEqual(source.OwnerReferences, m.status.Owners) {
		return nil
	}
	witness := m.witness()
	_, err := controllerutil.CreateOrPatch(ctx, m.kube, witness, func() error {
		witness.OwnerReferences = nil
		for _, o := range source.OwnerReferences {
			witness.OwnerReferences = append(witness.OwnerReferences, metav1.OwnerReference{APIVersion: o.APIVersion, Kind: o.Kind, Name: o.Name, UID: o.UID})
		}
		return nil
	})
	if err == nil {
		m.status.Owners = slices.Clone(source.OwnerReferences)
	}
	return err
}

// readOwners returns objects without a UID for those that are gone. controller is nil if the pod has none that can be read.
func (m *migration) readOwners(ctx context.Context) (controller *metav1.PartialObjectMetadata, witness *coordinationv1.Lease, err error) {
	if slices.Contains([]string{podspec.ReplicaSet, podspec.StatefulSet, podspec.Job}, m.ownerKind()) {
		o := metav1.GetControllerOf(&metav1.ObjectMeta{OwnerReferences: m.status.Owners})
		controller = &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: o.APIVersion, Kind: o.Kind}}
		if err = m.get(ctx, o.Name, controller); controller.UID != o.UID {
			controller = new(metav1.PartialObjectMetadata)
		}
	}
	witness = m.witness() // second, because an owner goes only when it has orphaned its dependents
	return controller, witness, cmp.Or(err, m.get(ctx, witness.Name, witness))
}

// ownerHasEnded reports a controller that was deleted with its dependents.
func (m *migration) ownerHasEnded(ctx context.Context) (bool, error) {
	controller, witness, err := m.readOwners(ctx)
	return err == nil && controller != nil && controller.UID == "" && witness.UID == "", err
}

// ownerIsEnding also reports one that is waiting for its dependents to go.
func (m *migration) ownerIsEnding(ctx context.Context) (bool, error) {
	controller, _, err := m.readOwners(ctx)
	if err != nil || controller != nil && controller.DeletionTimestamp != nil && slices.Contains(controller.Finalizers, metav1.FinalizerDeleteDependents) {
		return err == nil, err
	}
	return m.ownerHasEnded(ctx)
}

// remainingOwners omits the owners that have orphaned the pod. It keeps one that was deleted with its dependents, so that the pod ends too.
func (m *migration) remainingOwners(ctx context.Context) ([]metav1.OwnerReference, error) {
	controller, witness, err := m.readOwners(ctx)
	owners := slices.Clone(m.status.Owners)
	if witness.UID != "" {
		owners = witness.OwnerReferences // an owner that is a pod may have migrated too
		for i := range owners {
			if at := slices.IndexFunc(m.status.Owners, func(o metav1.OwnerReference) bool { return o.UID == owners[i].UID }); at >= 0 {
				owners[i] = m.status.Owners[at]
			}
		}
	}
	orphaning := controller != nil && controller.DeletionTimestamp != nil && slices.Contains(controller.Finalizers, metav1.FinalizerOrphanDependents)
	return slices.DeleteFunc(owners, func(o metav1.OwnerReference) bool { return orphaning && o.UID == controller.UID }), err
}

// passDependents gives the replacement all that the source owns. The source orphans whatever this misses.
func (m *migration) passDependents(ctx context.Context, source, replacement *corev1.Pod) error {
	err := m.edit(ctx, replacement, func() { podspec.MarkSuccessor(replacement, cmp.Or(source, m.stub(m.step.Source))) })
	if err == nil && source != nil {
		err = m.edit(ctx, source, func() { podspec.MarkSuperseded(source, replacement) })
	}
	if err != nil {
		return err
	}
	switch skipped, err := m.r.Dependents.Pass(ctx, m.step.Source.UID, replacement); {
	case err != nil && m.failingFor() < dependentsTimeout:
		return err
	case err != nil:
		m.warn(finding(migrate.CodeLost, "delete them yourself when the pod has ended", "objects that the pod owned may be left without an owner: %v", err))
	case len(skipped) > 0:
		m.warn(finding(migrate.CodeLost, "list the kinds that pods own in the chart's dependents", "any objects that the pod owned in these inaccessible APIs are left without an owner: %s", listOf(skipped)))
	}
	m.r.Hold("passed")
	return nil
}
