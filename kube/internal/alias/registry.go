// Package alias keeps the former addresses of migrated pods working. It records them in a ConfigMap of the release's
// namespace, where a pod's users cannot claim an address, and has the coordinators pass the whole list to every agent.
// Any goroutine may call it.
package alias

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

const (
	configMap = "pagurus-aliases"
	// most keeps the ConfigMap below 1 MiB.
	most = 3000
)

// An Alias is the value of an address in the ConfigMap. It is a stored format.
type Alias struct {
	// Namespace and Pod say where the address leads.
	Namespace string       `json:"namespace"`
	Pod       v1alpha1.Pod `json:"pod"`
	// Node has the address in its Range.
	Node    string       `json:"node"`
	NodeUID types.UID    `json:"nodeUID"`
	Range   netip.Prefix `json:"range,omitzero"`
	// Ended marks an alias whose pod has ended. The address stays reserved until no node translates it.
	Ended bool `json:"ended,omitempty"`
	// Lost marks an alias that is no longer published, until its connections have been reset.
	Lost bool `json:"lost,omitempty"`
	// Released marks a Lost alias that the operator has ended. The pod keeps its connections.
	Released bool `json:"released,omitempty"`
}

// New returns an alias from a node's range.
func New(node *corev1.Node, address netip.Addr, namespace string, pod v1alpha1.Pod) Alias {
	return Alias{Namespace: namespace, Pod: pod, Node: node.Name, NodeUID: node.UID, Range: rangeOf(node, address)}
}

// rangeOf returns the node's range that contains an address, or an invalid one.
func rangeOf(node *corev1.Node, address netip.Addr) netip.Prefix {
	for _, text := range node.Spec.PodCIDRs {
		if p, err := netip.ParsePrefix(text); err == nil && p.Contains(address) {
			return p
		}
	}
	return netip.Prefix{}
}

// A Table has all aliases of the cluster.
type Table map[netip.Addr]Alias

// Of returns the addresses that lead to a pod.
func (t Table) Of(pod types.UID) []netip.Addr {
	return slices.DeleteFunc(t.addresses(), func(a netip.Addr) bool { return t[a].Pod.UID != pod || t[a].Ended || t[a].Lost })
}

func (t Table) addresses() []netip.Addr { return slices.SortedFunc(maps.Keys(t), netip.Addr.Compare) }

// Refusal returns why a node cannot keep an address, or "". Aliases never take the addresses that a full node needs.
func (t Table) Refusal(node *corev1.Node, address netip.Addr) string {
	const unusable = 3 // the network, the gateway and the broadcast address
	p := rangeOf(node, address)
	if !p.IsValid() {
		return "it is not in the spec.podCIDR of " + node.Name
	}
	spare := int64(1)<<(32-p.Bits()) - unusable - node.Status.Allocatable.Pods().Value()
	for other := range t {
		if p.Contains(other) && other != address {
			spare--
		}
	}
	switch {
	case spare <= 0:
		return fmt.Sprintf("%s needs the rest of %v for its pods", node.Name, p)
	case len(t) >= most:
		return fmt.Sprintf("the cluster already keeps %d addresses", most)
	}
	return ""
}

// A Registry stores and publishes the Table.
type Registry struct {
	Client       client.Client // without a cache
	Namespace    string
	Coordinators func() (*api.Client, error)
	Events       events.EventRecorder

	updating sync.Mutex
	// publishing keeps an older table from overtaking a newer one.
	publishing sync.Mutex
}

// Read returns the stored table.
func (r *Registry) Read(ctx context.Context) (Table, error) {
	t, _, err := r.read(ctx)
	return t, err
}

func (r *Registry) read(ctx context.Context) (Table, *corev1.ConfigMap, error) {
	t, stored := make(Table), new(corev1.ConfigMap)
	stored.Namespace, stored.Name = r.Namespace, configMap
	err := r.Client.Get(ctx, client.ObjectKeyFromObject(stored), stored)
	for key, value := range stored.Data {
		var a Alias
		address, err := netip.ParseAddr(key)
		if err := errors.Join(err, json.Unmarshal([]byte(value), &a)); err != nil {
			return nil, nil, fmt.Errorf("decoding %s in the ConfigMap %s: %w", key, configMap, err)
		}
		t[address] = a
	}
	return t, stored, client.IgnoreNotFound(err)
}

// Update changes the stored table.
func (r *Registry) Update(ctx context.Context, change func(Table)) error {
	r.updating.Lock()
	defer r.updating.Unlock()
	t, stored, err := r.read(ctx)
	if err != nil {
		return err
	}
	before := maps.Clone(t)
	if change(t); maps.Equal(before, t) {
		return nil
	}
	stored.Data = make(map[string]string)
	for address, a := range t {
		value, err := json.Marshal(a)
		if err != nil {
			return err
		}
		stored.Data[address.String()] = string(value)
	}
	return r.Client.Update(ctx, stored)
}

// Publish returns nil once all live agents have the stored table.
func (r *Registry) Publish(ctx context.Context) error {
	_, err := r.publish(ctx)
	return err
}

func (r *Registry) publish(ctx context.Context) (result api.PodAliasResult, err error) {
	r.publishing.Lock()
	defer r.publishing.Unlock()
	t, err1 := r.Read(ctx)
	c, err2 := r.Coordinators()
	if err := errors.Join(err1, err2); err != nil {
		return result, err
	}
	var all []api.PodAlias
	for _, address := range t.addresses() {
		a := t[address]
		if a.Lost {
			continue
		}
		target, err := netip.ParseAddr(a.Pod.IP)
		if err != nil {
			return result, fmt.Errorf("decoding %v in the ConfigMap %s: %w", address, configMap, err)
		}
		if a.Ended {
			target = address
		}
		all = append(all, api.PodAlias{Address: address, Target: target, Host: a.Node, Range: a.Range})
	}
	result, err = c.SetPodAliases(ctx, all)
	if problem, ok := errors.AsType[*api.Error](err); ok && problem.Code == api.CodeNotFound && len(all) == 0 { // coordinators without aliases
		return result, nil
	}
	for _, h := range result.Failed {
		err = errors.Join(err, errors.New(h.Problem))
	}
	return result, err
}
