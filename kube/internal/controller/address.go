package controller

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/alias"
	"github.com/pagurus-project/pagurus/migrate"
)

// keepConnectionsAnnotation says that no peer relies on a pod's address, so that losing it need not reset a connection.
const keepConnectionsAnnotation = "pagurus.io/keep-connections"

func addressOf(p v1alpha1.Pod) netip.Addr {
	address, _ := netip.ParseAddr(p.IP) // invalid until the pod has one
	return address
}

// inService reports whether a Service that matches selects a pod.
func (m *migration) inService(ctx context.Context, pod *corev1.Pod, match func(*corev1.ServiceSpec) bool) (bool, error) {
	var all corev1.ServiceList
	err := m.kube.List(ctx, &all, client.InNamespace(m.Namespace))
	return slices.ContainsFunc(all.Items, func(s corev1.Service) bool {
		return match(&s.Spec) && len(s.Spec.Selector) > 0 && labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(pod.Labels))
	}), err
}

// borrowAddress leads the replacement's address to the source, if a Service is going to publish it before the commit.
// The kubelet does not report the address while the first container waits at its gate.
func (m *migration) borrowAddress(ctx context.Context, replacement *corev1.Pod) error {
	if early, err := m.inService(ctx, replacement, func(s *corev1.ServiceSpec) bool { return s.PublishNotReadyAddresses }); !early {
		return err
	}
	found, err := m.tell(ctx, api.PodLocate)
	if err != nil || !found.Address.IsValid() {
		return unlessTooOld(cmp.Or(err, waitFor("the sandbox of pod %s", replacement.Name)))
	}
	node, err := m.node(ctx, replacement.Spec.NodeName)
	if err != nil {
		return err
	}
	a := alias.New(node, found.Address, m.Namespace, m.step.Source)
	a.Borrowed = true
	if err := m.retain(ctx, m.step.Source, found.Address); err != nil { // its own name can resolve to that address
		return err
	}
	return m.publish(ctx, func(t alias.Table) { t[found.Address] = a })
}

// returnAddress undoes borrowAddress. After an abort it keeps the alias if it can, because clients have cached the address.
func (m *migration) returnAddress(ctx context.Context, keep bool) error {
	borrowed := func(_ netip.Addr, a alias.Alias) bool { return a.Borrowed && a.Pod.UID == m.step.Source.UID }
	all, err := m.r.Aliases().Read(ctx)
	for address, a := range all {
		if !borrowed(address, a) {
			continue
		}
		if keep {
			holder := v1alpha1.Pod{UID: m.step.Replacement.UID, Node: a.Node, IP: address.String()}
			_, _ = m.reserve(ctx, holder) // a rollback does not wait for the destination
			if err := m.retain(ctx, m.step.Source); err != nil {
				return err
			}
		}
		err = m.publish(ctx, func(t alias.Table) { maps.DeleteFunc(t, borrowed) })
	}
	return err
}

func (m *migration) publish(ctx context.Context, change func(alias.Table)) error {
	if err := m.r.Aliases().Update(ctx, change); err != nil {
		return err
	}
	return m.r.Aliases().Publish(ctx)
}

// retain lets the processes of a pod use the source's aliases, and further addresses, as their own.
func (m *migration) retain(ctx context.Context, pod v1alpha1.Pod, more ...netip.Addr) error {
	all, err := m.r.Aliases().Read(ctx)
	if err == nil {
		t := m.transfer()
		t.To, t.ToPod, t.Former = pod.Node, string(pod.UID), append(all.Of(m.step.Source.UID), more...)
		_, err = m.request(ctx, api.PodRetain, t)
	}
	return unlessTooOld(err)
}

// reserve makes the address of a pod an alias of the source, or returns why it cannot.
func (m *migration) reserve(ctx context.Context, holder v1alpha1.Pod) (refusal string, err error) {
	address := addressOf(holder)
	all, err := m.r.Aliases().Read(ctx)
	if err != nil || slices.Contains(slices.Concat(all.Of(m.step.Source.UID), all.Of(m.step.Replacement.UID)), address) {
		return "", err
	}
	node, err := m.node(ctx, holder.Node)
	if err != nil {
		return "", err
	} else if isLost(node) {
		return holder.Node + " is out of service", nil
	} else if refusal = all.Refusal(node, address); refusal != "" {
		return refusal, nil
	}
	found, err := m.request(ctx, api.PodReserve, api.PodTransfer{From: holder.Node, FromPod: string(holder.UID), FromAddress: address})
	if hasCode(err, api.CodeInvalid) {
		return "the Pagurus daemons are older than the controller", nil
	} else if err != nil || found.Unreserved != "" {
		return found.Unreserved, err
	}
	err = m.r.Aliases().Update(ctx, func(t alias.Table) {
		if refusal = t.Refusal(node, address); refusal == "" { // other pods are leaving too
			t[address] = alias.New(node, address, m.Namespace, m.step.Source)
		}
	})
	return refusal, err
}

// keepAddress reserves the source's address, or warns that it ends.
func (m *migration) keepAddress(ctx context.Context) (kept bool, err error) {
	refusal, err := m.reserve(ctx, m.step.Source)
	if err != nil && m.givesUp() {
		refusal, err = "its node does not answer", nil
	}
	m.warnOfAddress(m.step.Source, refusal)
	return refusal == "", err
}

// checkAddress gives that warning in advance, as far as Kubernetes's objects show it.
func (m *migration) checkAddress(ctx context.Context) error {
	all, err1 := m.r.Aliases().Read(ctx)
	node, err2 := m.node(ctx, m.status.Source.Node)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	m.warnOfAddress(m.status.Source, all.Refusal(node, addressOf(m.status.Source)))
	return nil
}

func (m *migration) warnOfAddress(p v1alpha1.Pod, refusal string) {
	if refusal != "" {
		m.warn(finding(migrate.CodeAddressStays, "restart a program that advertises it", "the address %s ends after the linger time, because %s", p.IP, refusal))
	}
}

// passAliases leads all of the source's addresses to the replacement.
func (m *migration) passAliases(ctx context.Context) error {
	return m.publish(ctx, func(t alias.Table) {
		for _, address := range t.Of(m.step.Source.UID) {
			a := t[address]
			a.Pod = m.step.Replacement
			t[address] = a
		}
	})
}

// disownAddress makes the peers notice that the source's address has ended.
func (m *migration) disownAddress(ctx context.Context, replacement *corev1.Pod) error {
	if replacement.Annotations[keepConnectionsAnnotation] == "true" {
		return nil
	}
	reset, err := m.r.Aliases().Disown(ctx, m.step.Replacement, addressOf(m.step.Source))
	if len(reset) > 0 {
		m.warn(finding(migrate.CodeConnections, "if no peer relies on the address, annotate the pod with "+keepConnectionsAnnotation+"=true",
			"TCP connections whose peers knew the pod as %s were reset: %s", m.step.Source.IP, listOf(reset)))
	}
	return unlessTooOld(err)
}
