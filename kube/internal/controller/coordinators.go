package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// transfer names the current pair of pods.
func (m *migration) transfer() api.PodTransfer {
	from, to := cmp.Or(m.step.Source, m.status.Source), m.step.Replacement
	return api.PodTransfer{From: from.Node, FromPod: string(from.UID), FromAddress: addressOf(from), To: to.Node, ToPod: string(to.UID)}
}

// tell has the agents carry out a step for that pair.
func (m *migration) tell(ctx context.Context, step api.PodStep) (api.PodConnections, error) {
	return m.request(ctx, step, m.transfer())
}

func (m *migration) request(ctx context.Context, step api.PodStep, t api.PodTransfer) (api.PodConnections, error) {
	c, err := m.r.Coordinators()
	if err != nil {
		return api.PodConnections{}, err
	}
	found, err := c.StepPod(ctx, step, t)
	if err == nil {
		m.r.Hold(string(step))
	}
	return found, err
}

// unlessTooOld ignores the error of a daemon that does not know a step. The report then says that the address was not kept.
func unlessTooOld(err error) error {
	if hasCode(err, api.CodeInvalid) {
		return nil
	}
	return err
}

func hasCode(err error, code string) bool {
	problem, ok := errors.AsType[*api.Error](err)
	return ok && problem.Code == code
}

func (m *migration) workload(p v1alpha1.Pod) string {
	return migrate.PodPrefix + m.Namespace + "/" + p.Name
}

func (m *migration) options(from, to v1alpha1.Pod) migrate.Options {
	s := &m.Spec
	var accepted migrate.Consent
	for _, code := range *cmp.Or(s.Accept, new([]string)) {
		accepted = append(accepted, migrate.Code(code))
	}
	return migrate.Options{
		FromPod: string(from.UID), ToPod: string(to.UID), PodVolumes: m.podVolumes(), MaxDowntime: time.Duration(s.MaxDowntimeMilliseconds) * time.Millisecond,
		Strict:       s.Strict && m.step.Number <= 1, // a pod must get its name back
		AutoConverge: s.AutoConverge, Accept: accepted, AllowDegraded: s.AllowDegraded, BandwidthBytes: uint64(s.BandwidthBytes),
	}
}

// unfitNodes maps the nodes that cannot take or give a pod to the reason, and also returns all nodes.
func (m *migration) unfitNodes(ctx context.Context) (unfit map[string]string, all []string, err error) {
	c, err := m.r.Coordinators()
	if err != nil {
		return nil, nil, err
	}
	nodes := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "NodeList"}}
	hosts, err := c.PodHosts(ctx)
	if err := cmp.Or(err, m.kube.List(ctx, nodes)); err != nil {
		return nil, nil, err
	}
	unfit = make(map[string]string)
	for _, n := range nodes.Items {
		all, unfit[n.Name] = append(all, n.Name), "no Pagurus agent is running on "+n.Name
	}
	for _, h := range hosts {
		if _, isNode := unfit[h.Name]; isNode && h.Problem != "" {
			unfit[h.Name] = h.Problem
		} else {
			delete(unfit, h.Name)
		}
	}
	return unfit, all, nil
}

// mostFindings bounds each list in the status.
const mostFindings = 30

// foreignFlag matches the engine's hints that name a flag which pods do not have.
var foreignFlag = regexp.MustCompile(`--(with|carry|drop|unix|stdio|syslog|mode|pids|ignore|from|container)\b`)

// containerPrefix matches the part of the agent's name for a container, NAMESPACE_POD_CONTAINER, that is the same for all.
var containerPrefix = regexp.MustCompile(`\b(container|in) [-a-z0-9]+_[-.a-z0-9]+_`)

func findingsOf(all []migrate.Finding) (converted []v1alpha1.Finding) {
	for _, f := range all[:min(len(all), mostFindings)] {
		if foreignFlag.MatchString(f.Hint) {
			f.Hint = ""
		}
		converted = append(converted, v1alpha1.Finding{Code: string(f.Code), Detail: containerPrefix.ReplaceAllString(f.Detail, "$1 "), Hint: f.Hint})
	}
	return converted
}

func (m *migration) warn(more ...v1alpha1.Finding) {
	for _, f := range more {
		if !slices.Contains(m.status.Warnings, f) && len(m.status.Warnings) < mostFindings {
			m.status.Warnings = append(m.status.Warnings, f)
		}
	}
}

// warnOfEngine adds those of the engine's warnings that need attention.
func (m *migration) warnOfEngine(all []migrate.Finding) {
	m.warn(findingsOf(slices.DeleteFunc(all, func(f migrate.Finding) bool { return !f.NeedsAttention() }))...)
}

func (m *migration) warnOfRelayed(connections []string) {
	if node := m.status.Source.Node; len(connections) > 0 && m.step.Number <= 1 && !m.evicts() {
		m.warn(v1alpha1.Finding{
			Code: string(migrate.CodeForwarded), Hint: "let them close before " + node + " is switched off",
			Detail: "TCP connections that cannot be repointed, and are reset when " + node + " is drained or off: " + listOf(connections),
		})
	}
}

func listOf(connections []string) string {
	const most = 20
	if slices.Sort(connections); len(connections) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(connections[:most], ", "), len(connections)-most)
	}
	return strings.Join(connections, ", ")
}

// lose notes what makes a committed migration incomplete.
func (m *migration) lose(format string, args ...any) {
	if what := fmt.Sprintf(format, args...); !slices.Contains(m.status.Lost, what) {
		m.status.Lost = append(m.status.Lost, what)
	}
}

// report returns the state of the step's migration. It fences a node that the migration waits for, once that is known to be off.
func (m *migration) report(ctx context.Context) (migrate.Report, error) {
	c, err := m.r.Coordinators()
	if err != nil {
		return migrate.Report{}, err
	}
	r, err := c.Migration(ctx, m.step.Migration)
	for _, host := range r.Awaits {
		if node, err := m.node(ctx, host); err != nil {
			return r, err
		} else if isLost(node) {
			return c.Fence(ctx, r.ID, host)
		}
	}
	return r, err
}

// failingFor notes a failure, and returns the time since the phase's first one. An earlier outage of the controller does not count.
func (m *migration) failingFor() time.Duration {
	m.step.FailingSince = cmp.Or(m.step.FailingSince, new(metav1.Now()))
	return time.Since(m.step.FailingSince.Time)
}

// givesUp reports whether the phase has been failing for too long.
func (m *migration) givesUp() bool { return m.failingFor() > agentTimeout }
