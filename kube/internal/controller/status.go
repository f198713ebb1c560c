package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/metrics"
	"github.com/pagurus-project/pagurus/migrate"
)

func (m *migration) enter(phase v1alpha1.Phase, format string, args ...any) {
	m.status.Phase, m.status.Since, m.status.Message = phase, metav1.NowMicro(), fmt.Sprintf(format, args...)
	m.step.FailingSince, m.status.Progress = nil, ""
}

// elapsed returns the time spent in the current phase.
func (m *migration) elapsed() time.Duration { return time.Since(m.status.Since.Time) }

// save writes the status if it has changed, and announces a new phase.
func (m *migration) save(ctx context.Context) error {
	if m.setConditions(); equality.Semantic.DeepEqual(m.saved, m.status) {
		return nil
	}
	before := m.saved
	if err := m.kube.Status().Update(ctx, m.PodMigration); err != nil {
		return err
	}
	if m.saved = m.status.DeepCopy(); before.Phase != m.status.Phase && before.Phase != "" {
		m.count(before)
		m.announce(ctx)
	}
	return nil
}

// announce records an Event, at the end also for the pod.
func (m *migration) announce(ctx context.Context) {
	phase, kind, note := m.status.Phase, corev1.EventTypeNormal, migrate.Clip(m.status.Message, 1000)
	if slices.Contains([]v1alpha1.Phase{v1alpha1.Refused, v1alpha1.Aborting, v1alpha1.Aborted, v1alpha1.Incomplete}, phase) {
		kind = corev1.EventTypeWarning
	}
	ctrl.LoggerFrom(ctx).Info(note, "phase", phase)
	m.r.Events.Eventf(m.PodMigration, nil, kind, string(phase), "Migrate", "%s", note)
	if p := cmp.Or(m.status.Pod, m.status.Source); phase.Final() && p.UID != "" && !m.Spec.CheckOnly {
		m.r.Events.Eventf(m.stub(p), m.PodMigration, kind, "Migration"+string(phase), "Migrate", "%s", note)
	}
}

// setConditions derives them from the rest of the status.
func (m *migration) setConditions() {
	s := m.status
	set := func(kind string, holds bool) {
		c := metav1.Condition{Type: kind, Status: metav1.ConditionFalse, Reason: string(s.Phase), ObservedGeneration: m.Generation, LastTransitionTime: metav1.Time(s.Since)}
		if holds {
			c.Status = metav1.ConditionTrue
		}
		meta.SetStatusCondition(&s.Conditions, c)
	}
	set(v1alpha1.ConditionCommitted, s.Pod.UID != "")
	set(v1alpha1.ConditionFinished, s.Phase.Final())
	set(v1alpha1.ConditionSucceeded, s.Phase == v1alpha1.Succeeded || s.Phase == v1alpha1.Checked)
}

// count updates the metrics at the end of a phase.
func (m *migration) count(before *v1alpha1.Status) {
	metrics.PhaseSeconds.WithLabelValues(string(before.Phase)).Observe(m.status.Since.Sub(before.Since.Time).Seconds())
	if !m.status.Phase.Final() {
		return
	}
	if metrics.Migrations.WithLabelValues(string(m.status.Phase)).Inc(); m.status.Downtime != nil {
		metrics.DowntimeSeconds.Observe(m.status.Downtime.Seconds())
	}
}
