package alias

import (
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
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
