package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// copy has the coordinators migrate the processes, and follows their decision.
func (m *migration) copy(ctx context.Context) error {
	c, err := m.r.Coordinators()
	if err != nil {
		return err
	}
	if s := m.step; s.Migration == "" { // the key makes a repetition return the same migration
		r, err := c.Move(ctx, api.MoveRequest{
			Workload: m.workload(s.Source), From: s.Source.Node, To: s.Replacement.Node, Options: m.options(s.Source, s.Replacement),
			Key: "pod-" + string(s.Replacement.UID), Cause: migrate.Clip("PodMigration "+m.Namespace+"/"+m.Name, 190),
		})
		if hasCode(err, api.CodeInvalid) {
			return m.abort(err.Error())
		}
		m.r.Hold("requested")
		s.Migration = r.ID
		return err
	}
	r, err := m.report(ctx)
	switch {
	case hasCode(err, api.CodeNotFound):
		return m.recover(ctx)
	case err != nil:
		return err
	case r.State == migrate.StateDone, r.State == migrate.StateCommitted && slices.Contains(r.Awaits, r.From) && !slices.Contains(r.Awaits, r.To):
		m.commit()
		return nil
	case r.State == migrate.StateCommitted, r.State.Final() && slices.Contains(r.Awaits, r.From):
		return waitFor("the agent on %s", strings.Join(r.Awaits, " and "))
	}
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	m.noteProgress(r.Progress)
	m.step.Failure = cmp.Or(m.step.Failure, m.interruption(source, replacement))
	if r.State == migrate.StateRefused || r.State == migrate.StateAborted {
		if ran, err := m.ranBefore(ctx, source, replacement); err != nil {
			return err
		} else if ran {
			m.step.Migration = forgottenID
			return nil
		}
	}
	switch {
	case r.State == migrate.StateRefused && m.step.Failure == "":
		return m.refuse(findingsOf(r.Blockers))
	case r.State.Final():
		return m.abort(cmp.Or(m.step.Failure, explain(findingsOf(r.Blockers)), containerPrefix.ReplaceAllString(r.Reason, "$1 ")))
	case m.step.Failure != "":
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // it waits for an agent, whose node may have to be fenced
		defer cancel()
		if _, err := c.Cancel(ctx, r.ID); !hasCode(err, api.CodeTooLate) {
			return err
		}
	default:
		m.awaitChange(ctx, c)
	}
	return waiting(cmp.Or(r.Reason, fmt.Sprintf("copying to pod %s on %s", m.step.Replacement.Name, r.To)))
}

func (m *migration) commit() {
	m.r.Hold("committed")
	m.status.Pod = m.step.Replacement
	m.enter(v1alpha1.HandingOver, "the processes run in pod %s on %s", m.status.Pod.Name, m.status.Pod.Node)
}

// awaitChange waits briefly for the migration to end, or for an object to be deleted. Polling instead would load
// the API server for as long as pre-copy lasts. Any error only ends the wait.
func (m *migration) awaitChange(ctx context.Context, c *api.Client) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	watchFor := func(kind client.ObjectList, name string) {
		watching.Go(func() {
			m.awaitDeletion(ctx, kind, name)
			cancel()
		})
	}
	watchFor(new(v1alpha1.PodMigrationList), m.Name)
	watchFor(new(corev1.PodList), m.step.Source.Name)
	watchFor(new(corev1.PodList), m.step.Replacement.Name)
	for r := range c.Watch(ctx, m.step.Migration) {
		if r.State.Final() {
			return
		}
	}
}

func (m *migration) awaitDeletion(ctx context.Context, kind client.ObjectList, name string) {
	w, err := m.r.Client.Watch(ctx, kind, client.InNamespace(m.Namespace), client.MatchingFields{metav1.ObjectNameField: name})
	if err != nil {
		return
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		if object, ok := event.Object.(client.Object); !ok || event.Type == watch.Deleted || object.GetDeletionTimestamp() != nil {
			return
		}
	}
}
