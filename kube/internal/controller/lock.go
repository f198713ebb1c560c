package controller

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const (
	// lockTestAnnotation asks the admission policy to deny a pod if it sees a certain lock. Its value is UID/OWNER-UID.
	lockTestAnnotation = "pagurus.io/lock-test"
	lockPolicy         = "pagurus-owner-lock"
	// propagation is how long other API servers, and the owner's controller, get to see a change.
	propagation = time.Second
)

// lock denies the pods of the current owner.
func (m *migration) lock() {
	_, uid := podspec.Controller(m.status.Owners)
	m.status.Lock = &v1alpha1.Lock{OwnerUID: uid, Since: metav1.NowMicro(), Deployment: cmp.Or(m.status.Lock, new(v1alpha1.Lock)).Deployment}
}

// lockEarly locks for the whole migration where another pod would be a second copy, or could start on a stale volume.
func (m *migration) lockEarly(ctx context.Context, pod *corev1.Pod) error {
	if podspec.KeepsName(pod) {
		m.lock()
		m.status.Lock.PodName = pod.Name
		return nil
	}
	set, err := m.replicaSet(ctx, pod)
	var deployment appsv1.Deployment
	if o := metav1.GetControllerOf(set); o != nil && o.Kind == "Deployment" {
		err = m.get(ctx, o.Name, &deployment)
	}
	if m.hasVolumes() || m.ownerKind() == podspec.Job || deployment.Spec.Strategy.Type == appsv1.RecreateDeploymentStrategyType {
		m.lock()
		m.status.Lock.Deployment = deployment.Name
	}
	return err
}

// replicaSet returns the one that controls a pod, or an empty one.
func (m *migration) replicaSet(ctx context.Context, pod *corev1.Pod) (*appsv1.ReplicaSet, error) {
	set := new(appsv1.ReplicaSet)
	if kind, _ := podspec.Controller(pod.OwnerReferences); kind != podspec.ReplicaSet {
		return set, nil
	}
	return set, m.get(ctx, metav1.GetControllerOf(pod).Name, set)
}

// unlock lifts the lock once the owner has seen the replacement. If a Recreate rollout has begun meanwhile, it has not
// waited for that pod, so the lock does.
func (m *migration) unlock(ctx context.Context, replacement *corev1.Pod) error {
	if m.status.Lock == nil || m.temporary() || time.Since(m.step.HandedOver.Time) < propagation {
		return nil
	}
	if m.status.Lock.Deployment != "" && replacement != nil && !podspec.Ended(replacement) {
		if set, err := m.replicaSet(ctx, replacement); err != nil || deleted(replacement) || set.Spec.Replicas != nil && *set.Spec.Replicas == 0 {
			return err
		}
	}
	m.status.Lock = nil
	return nil
}

// wakeOwner annotates the controller of a pod that has ended during the migration. After the lock's denials, it would back off for minutes.
func (m *migration) wakeOwner(ctx context.Context) error {
	if m.step.Number == 0 {
		return nil
	}
	if pod, err := m.pod(ctx, cmp.Or(m.status.Pod, m.status.Source)); err != nil || !deleted(pod) && !podspec.Ended(pod) {
		return err
	}
	controller, _, err := m.readOwners(ctx)
	if err != nil || controller == nil || controller.UID == "" || !wait.Sleep(ctx, propagation) {
		return err
	}
	return m.kube.Patch(ctx, controller, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {"pagurus.io/unlocked-by": %q}}}`, m.UID)))
}

// awaitPolicy waits until the admission policy knows the saved lock, or that there is none. like is a pod that admission accepts.
func (m *migration) awaitPolicy(ctx context.Context, like *corev1.Pod) error {
	lock := cmp.Or(m.status.Lock, new(v1alpha1.Lock))
	if time.Since(lock.Since.Time) < propagation {
		return waitFor("the admission policy %s", lockPolicy)
	}
	probe := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: m.Namespace, Name: like.Name, Labels: like.Labels, Annotations: like.Annotations}, Spec: like.Spec}
	probe = probe.DeepCopy()
	probe.OwnerReferences = []metav1.OwnerReference{m.asOwner()}
	probe.Spec.EphemeralContainers = nil
	podspec.Unmerge(&probe.Spec)
	metav1.SetMetaDataAnnotation(&probe.ObjectMeta, lockTestAnnotation, fmt.Sprint(m.UID, "/", lock.OwnerUID))
	switch err := m.kube.Create(ctx, probe, client.DryRunAll); {
	case err == nil || apierrors.IsAlreadyExists(err):
		return waitFor("the admission policy %s", lockPolicy)
	case !strings.Contains(err.Error(), lockPolicy):
		return err
	}
	return nil
}
