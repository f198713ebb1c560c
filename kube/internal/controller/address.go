package controller

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/alias"
	"github.com/pagurus-project/pagurus/migrate"
)

func addressOf(p v1alpha1.Pod) netip.Addr {
	address, _ := netip.ParseAddr(p.IP) // invalid until the pod has one
	return address
}

// retain lets the replacement's processes use the source's address and aliases as their own.
func (m *migration) retain(ctx context.Context) error {
	all, err := m.r.Aliases().Read(ctx)
	if err == nil {
		t := m.transfer()
		t.Former = append(all.Of(m.step.Source.UID), t.FromAddress)
		_, err = m.request(ctx, api.PodRetain, t)
	}
	return unlessTooOld(err)
}

// reserve makes the source's address an alias, or returns why it cannot.
func (m *migration) reserve(ctx context.Context) (refusal string, err error) {
	address := addressOf(m.step.Source)
	all, err := m.r.Aliases().Read(ctx)
	if err != nil || slices.Contains(slices.Concat(all.Of(m.step.Source.UID), all.Of(m.step.Replacement.UID)), address) {
		return "", err
	}
	node, err := m.node(ctx, m.step.Source.Node)
	if err != nil {
		return "", err
	} else if isLost(node) {
		return node.Name + " is out of service", nil
	} else if refusal = all.Refusal(node, address); refusal != "" {
		return refusal, nil
	}
	found, err := m.tell(ctx, api.PodReserve)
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
	refusal, err := m.reserve(ctx)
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
	err := m.r.Aliases().Update(ctx, func(t alias.Table) {
		for _, address := range t.Of(m.step.Source.UID) {
			a := t[address]
			a.Pod = m.step.Replacement
			t[address] = a
		}
	})
	if err != nil {
		return err
	}
	return m.r.Aliases().Publish(ctx)
}

// disownAddress makes the peers notice that the source's address has ended.
func (m *migration) disownAddress(ctx context.Context, replacement *corev1.Pod) error {
	reset, err := m.r.Aliases().Disown(ctx, replacement, addressOf(m.step.Source))
	if len(reset) > 0 {
		m.warn(finding(migrate.CodeConnections, "if no peer relies on the address, annotate the pod with "+alias.KeepConnectionsAnnotation+"=true",
			"TCP connections whose peers knew the pod as %s were reset: %s", m.step.Source.IP, listOf(reset)))
	}
	return unlessTooOld(err)
}
