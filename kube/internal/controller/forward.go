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
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// proxyDelay is how long kube-proxy gets to stop sending new connections to a deleted pod.
const proxyDelay = 3 * time.Second

func (m *migration) lingerFor() time.Duration {
	return time.Duration(m.step.LingerSeconds) * time.Second
}

func (m *migration) forwardingMessage() string {
	return fmt.Sprintf("the old address %s leads to pod %s for %v", m.step.Source.IP, m.step.Replacement.Name, m.lingerFor())
}

// forward repoints the connections, and keeps the old address working for a while.
func (m *migration) forward(ctx context.Context) error {
	m.unlock()
	step := api.PodClose
	switch lingers := m.elapsed() < m.lingerFor(); {
	case m.elapsed() < proxyDelay, lingers && m.step.Repointed:
		return waiting(m.forwardingMessage())
	case lingers:
		step = api.PodRepoint
	}
	found, err := m.tell(ctx, step)
	if m.warnOfRelayed(found.Relayed); step == api.PodRepoint {
		m.step.Repointed = err == nil
		return err
	}
	if err != nil && !m.givesUp() {
		return err
	}
	found, err = m.tell(ctx, api.PodUnlink)
	if err != nil { // without the source, the replacement would send into a dead tunnel
		if replacement, failed := m.pod(ctx, m.step.Replacement); failed != nil || !deleted(replacement) {
			return err
		}
	}
	if len(found.Stranded) > 0 {
		m.lose("TCP connections that could not be repointed were reset: %s", listOf(found.Stranded))
	}
	m.enter(v1alpha1.Finishing, "ending pod %s", m.step.Source.Name)
	return nil
}

// finish ends the source pod, and judges the replacement.
func (m *migration) finish(ctx context.Context) error {
	source, replacement, err := m.pods(ctx)
	if err != nil {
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
	if !deleted(replacement) { // its owner may well have deleted it
		for _, s := range podspec.Statuses(replacement) {
			if ended := cmp.Or(s.LastTerminationState.Terminated, s.State.Terminated); ended != nil && ended.ExitCode != 0 && replacement.Status.Phase != corev1.PodSucceeded {
				m.lose("container %s exited with code %d soon after the migration", s.Name, ended.ExitCode)
			}
		}
	}
	if m.temporary() {
		return m.rename(replacement)
	}
	return m.conclude()
}

// rename begins a step from a temporary pod to one with the StatefulSet's name.
func (m *migration) rename(temporary *corev1.Pod) error {
	switch {
	case temporary == nil || podspec.Ended(temporary):
		m.lose("pod %s was deleted after the processes had moved into it", m.status.Pod.Name)
		return m.conclude()
	case deleted(temporary):
		return waitFor("pod %s to end", temporary.Name)
	}
	m.begin(temporary, m.Spec.PodName)
	return nil
}

func (m *migration) conclude() error {
	s := m.status
	if s.Lock = nil; len(s.Lost) > 0 {
		m.enter(v1alpha1.Incomplete, "pod %s has left %s, but: %s", s.Source.Name, s.Source.Node, strings.Join(s.Lost, "; "))
		return nil
	}
	m.enter(v1alpha1.Succeeded, "pod %s moved from %s to %s with %v of downtime; it is now pod %s at %s", s.Source.Name, s.Source.Node, s.Pod.Node, s.Downtime.Duration, s.Pod.Name, s.Pod.IP)
	return nil
}
