package alias

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
)

// A range of 16 addresses has 13 for pods, so a node for 10 pods can spare 3.
func TestRefusal(t *testing.T) {
	node := &corev1.Node{Spec: corev1.NodeSpec{PodCIDRs: []string{"10.0.0.0/28"}}}
	node.Status.Allocatable = corev1.ResourceList{corev1.ResourcePods: resource.MustParse("10")}
	all := make(Table)
	if all.Refusal(node, netip.MustParseAddr("10.0.1.2")) == "" {
		t.Error("an address outside the node's range is accepted")
	}
	for a := netip.MustParseAddr("10.0.0.2"); all.Refusal(node, a) == ""; a = a.Next() {
		all[a] = Alias{}
	}
	if len(all) != 3 {
		t.Errorf("the node keeps %d addresses", len(all))
	}
}

// The controller ends one of two aliases in time.
func TestClearReportsUnconfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stored := new(corev1.ConfigMap)
		stored.Namespace, stored.Name = "pagurus-system", configMap
		r := &Registry{Client: fake.NewFakeClient(stored), Namespace: stored.Namespace}
		told, untold := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
		update := func(change func(Table)) {
			if err := r.Update(t.Context(), change); err != nil {
				t.Error(err)
			}
		}
		update(func(all Table) { all[told], all[untold] = Alias{}, Alias{} })
		time.AfterFunc(sweepEvery, func() { update(func(all Table) { delete(all, told) }) })
		before, unconfirmed, err := r.Clear(t.Context())
		if err != nil || len(before) != 2 || len(unconfirmed) != 1 || !unconfirmed[untold].Released {
			t.Errorf("Clear returns %v, of which %v are unconfirmed (error: %v); want only %v unconfirmed", before, unconfirmed, err, untold)
		}
		if left, err := r.Read(t.Context()); err != nil || len(left) != 0 {
			t.Errorf("the table still has %v (error: %v)", left, err)
		}
	})
}
