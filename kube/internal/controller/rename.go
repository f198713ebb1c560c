package controller

import (
	"cmp"
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// renameEvery separates the attempts to give a pod its name back.
	renameEvery = 10 * time.Second
	// returnStep is the last resort: the pod takes its name on the node that it has left.
	returnStep = 5
)

// returns reports that step. A pod whose volumes were copied must stay with them.
func (m *migration) returns(step int32) bool { return step == returnStep && !m.hasVolumes() }

// rename begins a step from a temporary pod to one with the original name and claims. The claims come back even if the pod has ended.
func (m *migration) rename(ctx context.Context, temporary *corev1.Pod) error {
	if err := m.eachVolume(ctx, "bound", claims.Move.Bind); err != nil {
		return err
	}
	switch {
	case temporary == nil:
		m.lose("pod %s was deleted after the processes had moved into it", m.status.Pod.Name)
		return m.conclude(ctx)
	case deleted(temporary):
		return waitFor("pod %s to end", temporary.Name)
	case podspec.Ended(temporary):
		return m.abandonName(ctx, temporary, "its containers have ended")
	case m.step.Number >= returnStep && !m.hasVolumes() && m.ownerKind() != podspec.StatefulSet: // a StatefulSet would start a second copy
		return m.abandonName(ctx, temporary, m.step.Failure)
	}
	// No new pod could start if its service account or volumes have gone with the owner.
	if ended, err := m.ownerHasEnded(ctx); err != nil {
		return err
	} else if ended {
		grace := *cmp.Or(temporary.Spec.TerminationGracePeriodSeconds, new(int64(corev1.DefaultTerminationGracePeriodSeconds)))
		return m.delete(ctx, temporary, time.Duration(grace)*time.Second)
	}
	if m.returns(m.step.Number + 1) {
		hint := "make room for two such pods"
		if m.ownerKind() != podspec.StatefulSet {
			hint += ", or annotate it with " + podspec.KeepNameAnnotation + "=false"
		}
		m.warn(finding(migrate.CodeNoHost, hint, "the pod could not take its name on another node: %s", m.step.Failure))
	}
	m.begin(temporary, m.finalName(temporary, m.keepsName()))
	return nil
}

// abandonName lets a pod outlive the PodMigration under its temporary name.
func (m *migration) abandonName(ctx context.Context, temporary *corev1.Pod, why string) error {
	owners, err := m.remainingOwners(ctx)
	if err == nil && m.ownerKind() != podspec.StatefulSet {
		err = m.edit(ctx, temporary, func() { setOwners(temporary, owners) })
	}
	if err != nil {
		return err
	}
	if m.noteExits(temporary); m.keepsName() {
		m.lose("it is now pod %s, and could not take its name back: %s", temporary.Name, why)
	}
	return m.conclude(ctx)
}
