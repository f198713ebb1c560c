package controller

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// proxyDelay is how long kube-proxy gets to stop sending new connections to a deleted pod.
const proxyDelay = 3 * time.Second

func (m *migration) lingerFor() time.Duration {
	return time.Duration(m.step.LingerSeconds) * time.Second
}

func (m *migration) forwardingMessage() string {
	return fmt.Sprintf("pod %s forwards to pod %s for %v", m.step.Source.Name, m.step.Replacement.Name, max(m.lingerFor(), proxyDelay))
}

// forward repoints the connections, and keeps the source for the linger time.
func (m *migration) forward(ctx context.Context) error {
	replacement, err := m.pod(ctx, m.step.Replacement)
	if err == nil {
		err = m.unlock(ctx, replacement)
	}
	due := proxyDelay
	if m.step.Repointed {
		due = m.lingerFor()
	}
	switch left := due - m.elapsed(); {
	case err != nil:
		return err
	case left > 0:
		if m.status.Lock == nil || m.temporary() {
			m.again = left
		}
		return waiting(m.forwardingMessage())
	case m.elapsed() < m.lingerFor():
		found, err := m.tell(ctx, api.PodRepoint)
		m.warnOfRelayed(found.Relayed)
		m.step.Repointed = err == nil
		return err
	}
	return m.detach(ctx, replacement)
}

// detach makes the replacement independent of the source: first for new flows, then for old ones.
func (m *migration) detach(ctx context.Context, replacement *corev1.Pod) error {
	kept, err := m.keepAddress(ctx)
	if err != nil {
		return err
	}
	if err := m.persist(m.passAliases(ctx), "some nodes do not know the old address yet"); err != nil {
		return err
	}
	found, err := m.tell(ctx, api.PodClose)
	if m.warnOfRelayed(found.Relayed); err != nil && !m.givesUp() {
		return err
	}
	found, err = m.tell(ctx, api.PodUnlink)
	if err != nil && !deleted(replacement) { // without the source, the replacement would send into a dead tunnel
		return err
	}
	if len(found.Stranded) > 0 {
		m.lose("TCP connections that could not be repointed were reset: %s", listOf(found.Stranded))
	}
	if !deleted(replacement) {
		if !kept {
			err = m.disownAddress(ctx, replacement)
		}
		if err := m.persist(cmp.Or(err, m.sever(ctx)), "connections to the old address or node were not reset"); err != nil {
			return err
		}
	}
	m.enter(v1alpha1.Finishing, "ending pod %s", m.step.Source.Name)
	return nil
}

// persist returns an error until the phase gives up, and then records its consequence.
func (m *migration) persist(err error, consequence string) error {
	if err == nil || !m.givesUp() {
		return err
	}
	m.lose("%s", consequence)
	return nil
}

// sever resets the connections that need the node of an evicted pod, so that programs reconnect before it is switched off.
// On a cordoned node, that includes those of pods that have left earlier.
func (m *migration) sever(ctx context.Context) error {
	if !m.evicts() && m.Annotations[EvictedAnnotation] == "" || m.step.Source.Node == m.step.Replacement.Node {
		return nil
	}
	found, err1 := m.tell(ctx, api.PodSever)
	if len(found.Reset) > 0 {
		m.warn(finding(migrate.CodeConnections, "", "TCP connections that needed %s were reset: %s", m.step.Source.Node, listOf(found.Reset)))
	}
	node, err2 := m.node(ctx, m.step.Source.Node)
	if node.Spec.Unschedulable {
		_, err2 = m.tell(ctx, api.PodVacate)
	}
	return unlessTooOld(cmp.Or(err1, err2))
}

// finish ends the source pod, and judges the replacement.
func (m *migration) finish(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
		return err
	}
	if err := m.afterCopy(ctx, "reserved", claims.Move.Reserve); err != nil {
		return err
	}
	if source != nil {
		if _, err := m.tell(ctx, api.PodEnd); err != nil {
			if err := m.delete(ctx, source, time.Second); err != nil { // the kubelet can do it too
				return err
			}
		}
		if m.temporary() || m.elapsed() < agentTimeout {
			return waitFor("the kubelet on %s to remove pod %s", source.Spec.NodeName, source.Name)
		}
	}
	m.noteExits(replacement)
	if m.temporary() {
		return m.rename(ctx, replacement)
	}
	if err := m.unlock(ctx, replacement); err != nil || m.status.Lock != nil {
		return cmp.Or(err, waitFor("the rollout to end pod %s", m.step.Replacement.Name))
	}
	return m.conclude(ctx)
}

// noteExits reports the containers that have ended in a replacement, unless its owner has deleted it.
func (m *migration) noteExits(pod *corev1.Pod) {
	if deleted(pod) || pod.Status.Phase == corev1.PodSucceeded {
		return
	}
	for _, s := range podspec.Statuses(pod) {
		if ended := cmp.Or(s.LastTerminationState.Terminated, s.State.Terminated); ended != nil && ended.ExitCode != 0 {
			m.lose("container %s exited with code %d soon after the migration", s.Name, ended.ExitCode)
		} else if s.RestartCount > 0 {
			m.warn(finding(migrate.CodeLost, "", "container %s exited with code 0 soon after the migration, and was restarted", s.Name))
		}
	}
}

func (m *migration) conclude(ctx context.Context) error {
	if err := m.settleVolumes(ctx); err != nil {
		return err
	}
	s := m.status
	if s.Pod.Node == s.Source.Node {
		m.lose("it had to return there to take its name back")
	}
	if s.Lock = nil; len(s.Lost) > 0 {
		m.enter(v1alpha1.Incomplete, "pod %s has left %s, but: %s", s.Source.Name, s.Source.Node, strings.Join(s.Lost, "; "))
		return nil
	}
	m.enter(v1alpha1.Succeeded, "pod %s moved from %s to %s with %v of downtime; it is now pod %s at %s%s", s.Source.Name, s.Source.Node, s.Pod.Node, s.Downtime.Duration, s.Pod.Name, s.Pod.IP, m.keptVolumes())
	return nil
}
