package controller

import (
	"cmp"
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	forgottenReason = "the coordinators have lost their record of the migration"
	// forgottenID stands for an ID that the status never had.
	forgottenID = "forgotten"
)

// recover finds out from the nodes how a migration has ended that the coordinators no longer know, as after the
// loss of their majority. The agents abort it by themselves, unless it may have committed.
func (m *migration) recover(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	from, err1 := m.stateOf(ctx, source)
	to, err2 := m.arrivalIn(ctx, replacement)
	switch {
	case from.Departed || to.Arrived:
		m.commit()
		return nil
	case err1 != nil || err2 != nil:
		return cmp.Or(err1, err2)
	case !from.Fenced && (source != nil || replacement == nil):
		return m.abort(cmp.Or(m.step.Failure, forgottenReason))
	case !m.givesUp():
		return waitFor("the agents to end the migration, because %s", forgottenReason)
	}
	// Neither copy runs, and neither agent may resume one. Ending both lets the owner start again.
	m.lose("%s while the processes were frozen, so the pod was deleted", forgottenReason)
	if err := m.save(ctx); err != nil {
		return err
	}
	if err := m.delete(ctx, cmp.Or(replacement, source), time.Second); err != nil {
		return err
	}
	return waitFor("the frozen pods to end")
}

// ranBefore reports traces of another migration than the one that has failed. The coordinators may have forgotten
// the first before the status had its ID, and then refused the repeated request.
func (m *migration) ranBefore(ctx context.Context, source, replacement *corev1.Pod) (bool, error) {
	if from, err := m.stateOf(ctx, source); source != nil && err == nil {
		return from.Departed, nil
	}
	to, err := m.arrivalIn(ctx, replacement)
	return to.Arrived, unlessTooOld(err)
}

// arrivalIn is stateOf for the replacement. Its node is asked even if the pod is gone, when its volumes may have the current data.
func (m *migration) arrivalIn(ctx context.Context, replacement *corev1.Pod) (api.PodConnections, error) {
	if replacement == nil && m.copiesVolumes() {
		node, err := m.node(ctx, m.step.Replacement.Node)
		if err != nil || isLost(node) {
			return api.PodConnections{}, err
		}
		replacement = m.stub(m.step.Replacement)
		replacement.Spec.NodeName = node.Name
	}
	return m.stateOf(ctx, replacement)
}

// stateOf returns the zero value for a pod that is gone.
func (m *migration) stateOf(ctx context.Context, pod *corev1.Pod) (api.PodConnections, error) {
	if pod == nil {
		return api.PodConnections{}, nil
	}
	return m.request(ctx, api.PodInspect, api.PodTransfer{From: pod.Spec.NodeName, FromPod: string(pod.UID)})
}

// finalReport waits until the source's frozen copy is gone.
func (m *migration) finalReport(ctx context.Context, source *corev1.Pod) (migrate.Report, error) {
	r, err := m.report(ctx)
	if hasCode(err, api.CodeNotFound) {
		from, failed := m.stateOf(ctx, source)
		if source == nil || from.Departed || m.givesUp() {
			m.warn(v1alpha1.Finding{Code: string(migrate.CodeLost), Detail: forgottenReason + ", with its downtime and warnings"})
			return migrate.Report{Incomplete: !from.Departed, Reason: "the source has not confirmed the commit, and may not have forwarded its connections"}, nil
		}
		err = failed
	}
	if err != nil || !r.State.Final() {
		return r, cmp.Or(err, waitFor("the agent on %s to remove the frozen copy", m.step.Source.Node))
	}
	return r, nil
}
