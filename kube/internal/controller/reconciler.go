package controller

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/events"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/alias"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/dependents"
	"github.com/pagurus-project/pagurus/kube/internal/metrics"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// Finalizer keeps a PodMigration for as long as it owns a pod, which garbage collection would delete with it.
	Finalizer = "pagurus.io/migration"
	// EvictedAnnotation marks a PodMigration of a user that an eviction is waiting for.
	EvictedAnnotation = "pagurus.io/evicted"
	// AwaitedAnnotation has the time at which a drain last asked for a pod that has failed to take its name back.
	AwaitedAnnotation = "pagurus.io/awaited"
	// ActiveLabel selects the PodMigrations that admission evaluates.
	ActiveLabel = "pagurus.io/active"

	pollEvery  = 250 * time.Millisecond
	retryEvery = time.Second
	// agentTimeout is how long a step waits for an agent that it can do without.
	agentTimeout = 2 * time.Minute
	// keepEvictions is how long the PodMigrations of evictions are kept.
	keepEvictions = 24 * time.Hour
)

// A Reconciler carries out PodMigrations.
type Reconciler struct {
	Client       client.WithWatch // without a cache
	Events       events.EventRecorder
	Coordinators func() (*api.Client, error)
	Dependents   *dependents.Client
	// Namespace is that of the Helm release.
	Namespace string
	// Linger replaces the default of spec.lingerSeconds, unless it is negative.
	Linger time.Duration
	// KeepVolumes is how long the old volume of a copied claim is kept.
	KeepVolumes time.Duration
	// Hold is called at the points at which tests kill a component.
	Hold func(point string)

	// admitting keeps two PodMigrations from taking the same pod.
	admitting sync.Mutex

	aliasesOnce sync.Once
	aliases     *alias.Registry
}

// Aliases returns the registry of former addresses.
func (r *Reconciler) Aliases() *alias.Registry {
	r.aliasesOnce.Do(func() {
		r.aliases = &alias.Registry{Client: r.Client, Namespace: r.Namespace, Coordinators: r.Coordinators, Events: r.Events}
	})
	return r.aliases
}

// Register adds the reconciler to a manager.
func (r *Reconciler) Register(m ctrl.Manager) error {
	if err := errors.Join(m.Add(r.Aliases()), m.Add(claims.Sweeper{Client: r.Client})); err != nil {
		return err
	}
	return ctrl.NewControllerManagedBy(m).For(&v1alpha1.PodMigration{}).WithOptions(controller.Options{MaxConcurrentReconciles: 16}).Complete(r)
}

// A migration is one PodMigration, during one call of Reconcile.
type migration struct {
	*v1alpha1.PodMigration
	r      *Reconciler
	kube   client.Client
	status *v1alpha1.Status
	step   *v1alpha1.Step
	saved  *v1alpha1.Status
	// again is the time until the next call.
	again time.Duration
}

// A waiting says why a phase cannot go on yet. It is not a failure.
type waiting string

func (w waiting) Error() string { return string(w) }

func waitFor(format string, args ...any) error {
	return waiting("waiting for " + fmt.Sprintf(format, args...))
}

// Reconcile runs the current phase of a PodMigration.
func (r *Reconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	pm := new(v1alpha1.PodMigration)
	err := r.Client.Get(ctx, req.NamespacedName, pm)
	if apierrors.IsNotFound(err) {
		return ctrl.Result{}, nil
	}
	m := &migration{pm, r, r.Client, &pm.Status, &pm.Status.Step, pm.Status.DeepCopy(), pollEvery}
	switch {
	case err != nil:
	case pm.Status.Phase.Final():
		m.again, err = m.retire(ctx)
	default:
		err = m.advance(ctx)
	}
	switch {
	case apierrors.IsConflict(err): // the kubelet writes the same pods
		m.again = pollEvery
	case err != nil: // exponential back-off would leave a pod between two owners for minutes after an outage
		ctrl.LoggerFrom(ctx).Error(err, "retrying", "phase", pm.Status.Phase)
		metrics.Errors.Inc()
		m.again = retryEvery
	}
	return ctrl.Result{RequeueAfter: m.again}, nil
}

func (m *migration) advance(ctx context.Context) error {
	if err := m.markActive(ctx, true); err != nil {
		return err
	}
	var err error
	switch m.status.Phase {
	case "":
		m.enter(v1alpha1.Pending, "")
	case v1alpha1.Pending:
		err = m.admit(ctx)
	case v1alpha1.Preparing:
		err = m.prepare(ctx)
	case v1alpha1.Copying:
		err = m.copy(ctx)
	case v1alpha1.HandingOver:
		err = m.handOver(ctx)
	case v1alpha1.Forwarding:
		err = m.forward(ctx)
	case v1alpha1.Finishing:
		err = m.finish(ctx)
	case v1alpha1.Aborting:
		err = m.rollBack(ctx)
	default:
		return fmt.Errorf("unknown phase %q; upgrade migrate-kube", m.status.Phase)
	}
	if apierrors.IsForbidden(err) {
		err = m.abandon(ctx, err)
	}
	if err != nil && !apierrors.IsConflict(err) {
		m.status.Message = migrate.Clip(err.Error(), 1000)
	}
	if _, waits := errors.AsType[waiting](err); waits {
		err = nil
	}
	return errors.Join(err, m.save(ctx))
}

func (m *migration) markActive(ctx context.Context, active bool) error {
	before := m.DeepCopy()
	if active {
		metav1.SetMetaDataLabel(&m.ObjectMeta, ActiveLabel, "true")
	} else {
		delete(m.Labels, ActiveLabel)
		controllerutil.RemoveFinalizer(m, Finalizer)
	}
	if active && m.DeletionTimestamp == nil {
		controllerutil.AddFinalizer(m, Finalizer)
	}
	if equality.Semantic.DeepEqual(before.ObjectMeta, m.ObjectMeta) {
		return nil
	}
	return m.kube.Patch(ctx, m.PodMigration, client.MergeFromWithOptions(before, client.MergeFromWithOptimisticLock{}))
}

// retire releases a migration that has ended, and returns when to look at it again.
func (m *migration) retire(ctx context.Context) (time.Duration, error) {
	if m.Labels[ActiveLabel] != "" && !m.Spec.CheckOnly {
		if err := m.wakeOwner(ctx); client.IgnoreNotFound(err) != nil && !apierrors.IsForbidden(err) {
			return 0, err
		}
		if err := m.kube.Delete(ctx, m.witness()); client.IgnoreNotFound(err) != nil && !apierrors.IsForbidden(err) {
			return 0, err
		}
	}
	if err := m.save(ctx); err != nil { // an earlier release has set no conditions
		return 0, client.IgnoreNotFound(err)
	}
	if err := m.markActive(ctx, false); err != nil || !m.evicts() {
		return 0, client.IgnoreNotFound(err)
	}
	if left := keepEvictions - m.elapsed(); left > 0 {
		return left, nil
	}
	return 0, client.IgnoreNotFound(m.kube.Delete(ctx, m.PodMigration))
}
