package controller

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
)

func (m *migration) abort(why string) error {
	m.step.Failure = why
	m.enter(v1alpha1.Aborting, "%s", why)
	return nil
}

func (m *migration) refuse(blockers []v1alpha1.Finding) error {
	if m.step.Number == 1 {
		m.status.Blockers = blockers
	}
	return m.abort(explain(blockers))
}

// rollBack removes all that a step has created. The processes run in its source, if they still exist.
func (m *migration) rollBack(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	if m.step.Number == 1 {
		m.status.Lock = nil
	}
	if err := cmp.Or(m.delete(ctx, replacement, time.Second), m.unmarkSource(ctx, source)); err != nil {
		return err
	}
	if err := m.endTrial(ctx); err != nil && m.elapsed() < agentTimeout {
		return err
	}
	if replacement != nil && (m.elapsed() < agentTimeout || m.step.Number > 1) { // its node may be down
		return waitFor("the replacement pod to be removed")
	}
	if m.step.Replacement.Node != "" {
		if _, err := m.tell(ctx, api.PodUndo); err != nil && !deleted(source) {
			return err
		}
		if _, err := m.tell(ctx, api.PodForget); err != nil && m.elapsed() < agentTimeout { // the agent removes the files after a day
			return err
		}
	}
	if m.copiesVolumes() {
		if err := m.eachVolume(ctx, "discarded", func(c claims.Move, ctx context.Context) error { return c.Discard(ctx, len(m.status.Lost) == 0) }); err != nil {
			return err
		}
	}
	switch {
	case m.step.Number > 1 && !deleted(source) && m.elapsed() < renameEvery*time.Duration(min(m.step.Number-1, 30)):
		return waiting(fmt.Sprintf("the processes run in pod %s and could not take the name %s yet: %s", source.Name, m.step.Replacement.Name, m.step.Failure))
	case m.step.Number > 1:
		return m.rename(ctx, source)
	case len(m.status.Lost) > 0:
		return m.conclude(ctx)
	case len(m.status.Blockers) > 0:
		m.enter(v1alpha1.Refused, "%s", m.step.Failure)
	default:
		m.enter(v1alpha1.Aborted, "%s", m.step.Failure)
	}
	m.status.Warnings = nil
	return nil
}
