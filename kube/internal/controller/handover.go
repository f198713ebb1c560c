package controller

import (
	"cmp"
	"context"
	"errors"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// readyTimeout is how long a replacement may take to become ready, beyond the delays of its probes.
const readyTimeout = 2 * time.Minute

// handOver puts the replacement in the source's place, and deletes the source.
func (m *migration) handOver(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	if m.step.HandedOver == nil {
		if m.step.Number > 1 {
			m.noteExits(source)
		}
		if err := m.afterCopy(ctx, "retired", claims.Move.Retire); err != nil {
			return err
		}
		if err := m.takePlace(ctx, source, replacement); err != nil {
			return err
		}
		m.step.HandedOver, m.step.FailingSince = new(metav1.NowMicro()), nil
		return nil
	}
	if err := m.unlock(ctx, replacement); err != nil {
		return err
	}
	// Until the frozen copy is gone, the kubelet's SIGTERM would be passed on to the migrated processes.
	r, err := m.finalReport(ctx, source)
	if err != nil {
		return err
	}
	kept, err := m.keepAddress(ctx)
	if err != nil {
		return err
	}
	m.step.LingerSeconds = int32(m.linger(ctx, replacement, kept).Seconds())
	dependents := metav1.DeletePropagationOrphan
	if deleted(replacement) {
		dependents = metav1.DeletePropagationBackground
	}
	// The grace period only matters if this controller never ends the source.
	if err := m.delete(ctx, source, m.lingerFor()+time.Hour, client.PropagationPolicy(dependents)); err != nil {
		return err
	}
	m.r.Hold("deleted")
	if m.warnOfEngine(r.Warnings); r.Incomplete {
		m.lose("%s", r.Reason)
	}
	m.status.Downtime = cmp.Or(m.status.Downtime, new(metav1.Duration))
	m.status.Downtime.Duration += time.Duration(r.DowntimeMS * float64(time.Millisecond)).Round(100 * time.Microsecond)
	m.enter(v1alpha1.Forwarding, "%s", m.forwardingMessage())
	return nil
}

// takePlace makes the replacement an endpoint of the source's Services, and then a pod of its owner.
func (m *migration) takePlace(ctx context.Context, source, replacement *corev1.Pod) error {
	if deleted(replacement) {
		m.lose("pod %s was deleted after the processes had moved into it", m.step.Replacement.Name)
		if replacement != nil && m.status.Lock != nil { // its owner must not start another yet
			return waitFor("pod %s to end", replacement.Name)
		}
		return nil
	}
	if err := m.open(ctx, source, replacement); err != nil {
		return err
	}
	if err := m.awaitReady(replacement); err != nil {
		return err
	}
	if err := m.noteOwners(ctx, source); err != nil {
		return err
	}
	owners := []metav1.OwnerReference{m.asOwner()}
	var err error
	if !m.keepsName() {
		err = m.release(ctx, source, replacement)
	}
	if err == nil && !m.temporary() {
		owners, err = m.remainingOwners(ctx)
	}
	if err != nil {
		return err
	}
	err = m.edit(ctx, replacement, func() {
		if _, first := replacement.Annotations[podop.Annotation]; !first {
			return
		}
		if source != nil {
			podspec.CopyMetadata(replacement, source)
		}
		delete(replacement.Annotations, podop.Annotation)
		setOwners(replacement, owners)
	})
	m.r.Hold("adopted")
	return err
}

func setOwners(pod *corev1.Pod, owners []metav1.OwnerReference) {
	pod.OwnerReferences = owners
	if kind, _ := podspec.Controller(owners); kind == podspec.Job {
		controllerutil.AddFinalizer(pod, batchv1.JobTrackingFinalizer)
	}
}

// open opens the readiness gate, which also records that the dependents were passed.
func (m *migration) open(ctx context.Context, source, pod *corev1.Pod) error {
	if podspec.Condition(pod, podspec.ReadinessGate).Status == corev1.ConditionTrue {
		return nil
	}
	if err := m.passDependents(ctx, source, pod); err != nil {
		return err
	}
	before := pod.DeepCopy()
	pod.Status.Conditions = append(pod.Status.Conditions, corev1.PodCondition{Type: podspec.ReadinessGate, Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now()})
	err := m.kube.Status().Patch(ctx, pod, client.StrategicMergeFrom(before))
	m.r.Hold("opened")
	return err
}

func (m *migration) awaitReady(pod *corev1.Pod) error {
	var delay int32
	for _, c := range podspec.Containers(pod) {
		for _, p := range []*corev1.Probe{c.StartupProbe, c.ReadinessProbe} {
			if p != nil {
				delay += p.InitialDelaySeconds + p.PeriodSeconds*p.SuccessThreshold
			}
		}
	}
	switch opened := podspec.Condition(pod, podspec.ReadinessGate).LastTransitionTime; {
	case !m.step.WasReady || podspec.Ready(pod) || podspec.Ended(pod):
	case time.Since(opened.Time) < readyTimeout+time.Duration(delay)*time.Second:
		return waitFor("pod %s to become ready", pod.Name)
	default:
		m.lose("pod %s has not become ready", pod.Name)
	}
	return nil
}

// release takes the source from its owner. The lock keeps the owner from replacing it before it gets the replacement.
func (m *migration) release(ctx context.Context, source, replacement *corev1.Pod) error {
	if source == nil || metav1.IsControlledBy(source, m) {
		return nil
	}
	_, owner := podspec.Controller(m.status.Owners)
	if owner != "" && (m.status.Lock == nil || m.status.Lock.OwnerUID != owner) {
		m.lock()
	}
	if err := m.save(ctx); err != nil {
		return err
	}
	if owner != "" {
		// Admission may deny the probe for another reason. The policy has worked before the commit.
		if err := m.awaitPolicy(ctx, replacement); err != nil && time.Since(m.status.Lock.Since.Time) < policyTimeout || errors.As(err, new(waiting)) {
			return err
		}
	}
	m.r.Hold("locked")
	err := m.edit(ctx, source, func() {
		source.OwnerReferences = []metav1.OwnerReference{m.asOwner()}
		controllerutil.RemoveFinalizer(source, batchv1.JobTrackingFinalizer)
	})
	m.r.Hold("released")
	return err
}
