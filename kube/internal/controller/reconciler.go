package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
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
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// Finalizer keeps a PodMigration for as long as it owns a pod, which garbage collection would delete with it.
	Finalizer = "pagurus.io/migration"
	// activeLabel selects the PodMigrations that the admission policy evaluates.
	activeLabel = "pagurus.io/active"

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
	// Namespace is that of the controller's service account, for hints.
	Namespace string
	// Linger replaces the default of spec.lingerSeconds, unless it is negative.
	Linger time.Duration
	// Hold is called at the points at which tests kill a component.
	Hold func(point string)

	// admitting keeps two PodMigrations from taking the same pod.
	admitting sync.Mutex
}

// Register adds the reconciler to a manager.
func (r *Reconciler) Register(m ctrl.Manager) error {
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
	m, after := &migration{pm, r, r.Client, &pm.Status, &pm.Status.Step, pm.Status.DeepCopy()}, pollEvery
	switch {
	case err != nil:
	case pm.Status.Phase.Final():
		after, err = m.retire(ctx)
	default:
		err = m.advance(ctx)
	}
	if err != nil { // exponential back-off would leave a pod between two owners for minutes after an outage
		ctrl.LoggerFrom(ctx).Info("retrying", "phase", pm.Status.Phase, "error", err.Error())
		after = retryEvery
	}
	return ctrl.Result{RequeueAfter: after}, nil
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
	if err != nil {
		m.status.Message = migrate.Clip(err.Error(), 1000)
	}
	if _, waits := errors.AsType[waiting](err); waits {
		err = nil
	}
	return errors.Join(err, m.save(ctx))
}

func (m *migration) enter(phase v1alpha1.Phase, format string, args ...any) {
	m.status.Phase, m.status.Since, m.status.Message = phase, metav1.NowMicro(), fmt.Sprintf(format, args...)
}

// elapsed returns the time spent in the current phase.
func (m *migration) elapsed() time.Duration { return time.Since(m.status.Since.Time) }

// save writes the status if it has changed, and announces a new phase.
func (m *migration) save(ctx context.Context) error {
	if equality.Semantic.DeepEqual(m.saved, m.status) {
		return nil
	}
	entered := m.saved.Phase != m.status.Phase
	if err := m.kube.Status().Update(ctx, m.PodMigration); err != nil {
		return err
	}
	if m.saved = m.status.DeepCopy(); entered && m.status.Message != "" {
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

func (m *migration) markActive(ctx context.Context, active bool) error {
	before := m.DeepCopy()
	if active {
		metav1.SetMetaDataLabel(&m.ObjectMeta, activeLabel, "true")
	} else {
		delete(m.Labels, activeLabel)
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
	if err := m.markActive(ctx, false); err != nil || m.Labels[v1alpha1.EvictionLabel] == "" {
		return 0, client.IgnoreNotFound(err)
	}
	if left := keepEvictions - m.elapsed(); left > 0 {
		return left, nil
	}
	return 0, client.IgnoreNotFound(m.kube.Delete(ctx, m.PodMigration))
}
