package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// policyTimeout allows for an API server that has only just got the policy's resource.
const policyTimeout = time.Minute

// interruption returns why a step that has not committed must abort, or "".
func (m *migration) interruption(source, replacement *corev1.Pod) string {
	switch {
	case m.DeletionTimestamp != nil && m.step.Number == 1:
		return "the migration was cancelled"
	case deleted(source):
		return "the pod was deleted"
	case podspec.Ended(source):
		return "the pod has ended"
	case m.step.Replacement.UID != "" && deleted(replacement):
		return "the replacement pod was deleted"
	case time.Now().After(m.step.Deadline.Time):
		return fmt.Sprintf("timed out after %v (%s)", m.timeout(), m.status.Message)
	}
	return ""
}

// prepare starts the replacement's placeholders, and connects the two pods.
func (m *migration) prepare(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	if why := m.interruption(source, replacement); why != "" {
		return m.abort(why)
	}
	if m.step.Replacement.UID == "" {
		return m.create(ctx, source, replacement)
	}
	if replacement.Spec.NodeName == "" {
		return m.awaitNode(ctx, source, replacement)
	}
	if why := startFailure(replacement); why != "" {
		m.step.Replacement.Node = replacement.Spec.NodeName
		return m.abort(fmt.Sprintf("the replacement pod cannot start on %s: %s", replacement.Spec.NodeName, why))
	}
	if m.step.Replacement.Node == "" {
		why, err := m.confirmNode(ctx, source, replacement)
		if err == nil {
			err = m.expect(ctx, replacement) // also before a refusal: the kubelet cannot remove a pod that waits for it
		}
		if err != nil || why == "" {
			return err
		}
		return m.refuse(unschedulable(why))
	}
	starting := func(s corev1.ContainerStatus) bool {
		return s.State.Running == nil && !podspec.Completes(replacement, s.Name)
	}
	if replacement.Status.PodIP == "" || len(replacement.Status.ContainerStatuses) == 0 || slices.ContainsFunc(podspec.Statuses(replacement), starting) {
		return waitFor("pod %s to start on %s", replacement.Name, replacement.Spec.NodeName)
	}
	m.step.Replacement = identify(replacement)
	if ok, err := m.trial(ctx, replacement); !ok {
		return err
	}
	if ok, err := m.beforeCopy(ctx, "secured", claims.Move.Secure); !ok {
		return err
	}
	if err = m.retain(ctx); err == nil {
		_, err = m.tell(ctx, api.PodLink)
	}
	if hasCode(err, api.CodePodStep) {
		return m.refuse(blocker(migrate.CodeNetworkPath, "", "%v", err))
	} else if err != nil && m.givesUp() {
		return m.abort(err.Error())
	} else if err != nil {
		return err
	}
	m.enter(v1alpha1.Copying, "copying to pod %s on %s", replacement.Name, replacement.Spec.NodeName)
	return nil
}

// create creates the replacement. existing is nil unless an earlier attempt has done so.
func (m *migration) create(ctx context.Context, source, existing *corev1.Pod) error {
	node, avoid, err := m.placement(ctx)
	bind := false
	if err == nil && m.returns(m.step.Number) {
		bind, err = m.drainWaits(ctx)
	}
	if err != nil {
		return err
	}
	wanted, err := m.replacement(source, podspec.Request{Name: m.step.Replacement.Name, Node: node, Avoid: avoid, Bind: bind})
	if err != nil {
		return m.abort(err.Error())
	}
	if existing != nil && (deleted(existing) || outdated(existing, avoid)) {
		return cmp.Or(m.delete(ctx, existing, time.Second), waitFor("the unscheduled replacement pod to be removed"))
	}
	got := cmp.Or(existing, wanted.DeepCopy())
	if existing == nil {
		err = m.kube.Create(ctx, got, client.DryRunAll) // without its annotation or RuntimeClass, it would start as a second copy
	}
	if err == nil && existing == nil && podspec.Altered(wanted, got) == "" {
		err = m.awaitPolicy(ctx, wanted)
		if got = wanted.DeepCopy(); err == nil {
			if ok, err := m.beforeCopy(ctx, "provisioned", claims.Move.Provision); !ok {
				return err
			}
			err = m.kube.Create(ctx, got)
			m.r.Hold("created")
		}
	}
	if errors.As(err, new(waiting)) && m.elapsed() > policyTimeout {
		return m.refuse(blocker(migrate.CodeWorkload, "install the Helm chart again", "the ValidatingAdmissionPolicy %s is not in force", lockPolicy))
	}
	if blockers, err := m.admitted(ctx, wanted, got, err); err != nil {
		return err
	} else if len(blockers) > 0 {
		return m.refuse(blockers)
	}
	if err := m.eachVolume(ctx, "", func(c claims.Move, ctx context.Context) error { return c.GiveTo(ctx, got) }); err != nil {
		return err
	}
	m.step.Replacement.UID, m.step.FailingSince = got.UID, nil
	return nil
}

// replacement completes a request that has a name and a placement.
func (m *migration) replacement(source *corev1.Pod, r podspec.Request) (*corev1.Pod, error) {
	r.Owner, r.Wait, r.Now, r.Claims, r.Unprobed = m.asOwner(), m.timeout(), time.Now(), m.claimNames(), m.copiesVolumes()
	return podspec.Replacement(source, r)
}

// admitted judges the result of creating a replacement.
func (m *migration) admitted(ctx context.Context, wanted, got *corev1.Pod, err error) ([]v1alpha1.Finding, error) {
	switch err := m.unlessQuotaReturns(ctx, err); {
	case apierrors.IsForbidden(err) && strings.Contains(err.Error(), lockPolicy): // the lock of the pod's previous migration
		return nil, waitFor("the admission policy %s", lockPolicy)
	case apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsAlreadyExists(err):
		return blocker(migrate.CodeWorkload, "quotas and policies must admit a second pod like the source", "cannot create the replacement pod: %v", err), nil
	case err != nil:
		return nil, err
	case podspec.Altered(wanted, got) != "":
		return blocker(migrate.CodeWorkload, "restart the pod once, so that it has what admission adds today", "admission changes the %s of the replacement pod", podspec.Altered(wanted, got)), nil
	}
	return nil, nil
}

// unlessQuotaReturns turns an exceeded quota into a wait, while another migration may hold the missing share.
func (m *migration) unlessQuotaReturns(ctx context.Context, err error) error {
	if err == nil || m.Spec.CheckOnly || !strings.Contains(err.Error(), "exceeded quota") || !m.othersMayHoldQuota(ctx) {
		return err
	}
	m.again = retryEvery
	return m.queue("another migration to return its share of the quota")
}

// othersMayHoldQuota reports another migration of the namespace that has two pods.
func (m *migration) othersMayHoldQuota(ctx context.Context) bool {
	var all v1alpha1.PodMigrationList
	return m.kube.List(ctx, &all, client.InNamespace(m.Namespace)) != nil || slices.ContainsFunc(all.Items, func(other v1alpha1.PodMigration) bool {
		return other.UID != m.UID && !other.Status.Phase.Final() && other.Status.Step.Replacement.UID != ""
	})
}

// expect tells the replacement's node how to start its containers.
func (m *migration) expect(ctx context.Context, replacement *corev1.Pod) error {
	var containers []api.PodContainer
	for _, c := range podspec.Containers(replacement) {
		container := api.PodContainer{Name: c.Name, Completed: podspec.Completes(replacement, c.Name)}
		if l := c.Lifecycle; l != nil && l.PostStart != nil && l.PostStart.Exec != nil {
			container.PostStart = l.PostStart.Exec.Command
		}
		containers = append(containers, container)
	}
	m.step.Replacement.Node = replacement.Spec.NodeName
	t := m.transfer()
	t.Containers = containers
	_, err := m.request(ctx, api.PodExpect, t)
	switch {
	case err == nil:
		m.step.FailingSince = nil
	case m.givesUp():
		return m.abort(err.Error())
	default:
		m.step.Replacement.Node = ""
	}
	return err
}

// startFailure returns why a replacement will not start its placeholders, or "".
func startFailure(pod *corev1.Pod) string {
	for _, s := range podspec.Statuses(pod) {
		ended := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated)
		if ended != nil && (ended.ExitCode != 0 || !podspec.Completes(pod, s.Name)) {
			return fmt.Sprintf("container %s has ended: %s", s.Name, cmp.Or(ended.Message, ended.Reason))
		}
		if w := s.State.Waiting; w != nil && !slices.Contains([]string{"ContainerCreating", "PodInitializing", "ErrImagePull", ""}, w.Reason) {
			return fmt.Sprintf("container %s: %s", s.Name, cmp.Or(w.Message, w.Reason))
		}
	}
	if podspec.Ended(pod) {
		return cmp.Or(pod.Status.Message, "it has ended")
	}
	return ""
}
