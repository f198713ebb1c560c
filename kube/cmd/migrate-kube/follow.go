package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

// pickUpTimeout is how long a PodMigration may go unnoticed. It outlasts a change of the leading controller.
const pickUpTimeout = 45 * time.Second

// follow updates a PodMigration until it has ended, and prints its progress. The first signal cancels it.
func (r *request) follow(ctx context.Context, m *v1alpha1.PodMigration, signals <-chan os.Signal, progress io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	see := fmt.Sprintf("see kubectl -n %s describe podmigration %s", m.Namespace, m.Name)
	updates, failed := make(chan *v1alpha1.PodMigration), make(chan error, 1)
	go func(first *v1alpha1.PodMigration) { failed <- r.watch(ctx, first, updates) }(m.DeepCopy())
	slow, shown := time.After(3*time.Second), time.Now()
	for unnoticed, cancelled := time.After(pickUpTimeout), false; !m.Status.Phase.Final(); {
		select {
		case now := <-updates:
			if s := now.Status; s.Message != m.Status.Message && s.Message != "" && !s.Phase.Final() && s.Phase != v1alpha1.Aborting && !r.json {
				fmt.Fprintf(progress, "%s: %s\n", s.Phase, s.Message)
				shown = time.Now()
			} else if s.Progress != "" && time.Since(shown) > 10*time.Second && !r.json {
				fmt.Fprintf(progress, "%s: %s\n", s.Phase, s.Progress)
				shown = time.Now()
			}
			*m = *now
		case err := <-failed:
			return exitError{exitUndecided, fmt.Errorf("lost track of the migration: %w; %s", err, see)}
		case <-slow:
			if m.Status.Phase == "" {
				fmt.Fprintln(progress, "waiting for the Pagurus controller")
			}
		case <-unnoticed:
			if m.Status.Phase == "" { // it must not begin long after the user has gone
				return errors.Join(errors.New("the Pagurus controller is not running; nothing was changed"), r.client.Delete(ctx, m))
			}
		case <-signals:
			if cancelled {
				return exitError{exitUndecided, errors.New("stopped waiting; " + see)}
			}
			cancelled = true
			fmt.Fprintln(progress, "cancelling, unless the migration has committed; press Ctrl-C again to stop waiting")
			if err := r.client.Delete(ctx, m); client.IgnoreNotFound(err) != nil {
				fmt.Fprintln(progress, "cancelling failed:", err)
			}
		}
	}
	return nil
}

// watch sends each version of a PodMigration. Polling would miss the last one of an object that is being deleted.
func (r *request) watch(ctx context.Context, m *v1alpha1.PodMigration, updates chan<- *v1alpha1.PodMigration) error {
	const outageTimeout = 2 * time.Minute
	kube, err := client.NewWithWatch(r.config, client.Options{Scheme: r.client.Scheme(), Mapper: r.client.RESTMapper()})
	if err != nil {
		return err
	}
	for version, heard := m.ResourceVersion, time.Now(); ; version = "" {
		w, err := kube.Watch(ctx, new(v1alpha1.PodMigrationList), client.InNamespace(m.Namespace), client.MatchingFields{metav1.ObjectNameField: m.Name},
			&client.ListOptions{Raw: &metav1.ListOptions{ResourceVersion: version}})
		if err == nil {
			relay(ctx, w, updates)
			heard = time.Now()
		}
		if !wait.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
		if gone := r.client.Get(ctx, client.ObjectKeyFromObject(m), m); apierrors.IsNotFound(gone) || time.Since(heard) > outageTimeout {
			return cmp.Or(gone, err)
		}
	}
}

func relay(ctx context.Context, w watch.Interface, updates chan<- *v1alpha1.PodMigration) {
	defer w.Stop()
	for event := range w.ResultChan() {
		m, ok := event.Object.(*v1alpha1.PodMigration)
		if !ok {
			return
		}
		if event.Type == watch.Deleted && m.Status.Phase == "" {
			m.Status.Phase, m.Status.Message = v1alpha1.Aborted, "the migration was cancelled"
		}
		select {
		case updates <- m:
		case <-ctx.Done():
		}
		if event.Type == watch.Deleted {
			return
		}
	}
}
