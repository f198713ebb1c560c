package worker

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A Kubernetes pod's packets follow it through a tunnel between the two sandboxes. The worker is in one of them,
// so the network's part of the freeze needs no call to the agent.

// leavePod replaces the hooks for a container behind the host's NAT.
func leavePod(m *source.Managed) {
	m.KeepInit, m.TranslateUDP = true, nil
	m.Translate = func(_ context.Context, flows []forward.Flow) ([]image.Tracked, error) {
		return convert.Each(flows, func(f forward.Flow) image.Tracked {
			return image.Tracked{Local: f.Local, Remote: f.Remote, WireLocal: f.Local, WireRemote: f.Remote}
		}), nil
	}
	m.Prepared = func(context.Context, []netip.Addr) error { return nil }
	m.Depart = func(context.Context) error { return podnet.StartForwarding() }
	m.Divert = func(_ context.Context, packets []byte) ([]byte, error) { return podnet.Divert(packets) }
}

// enterPod routes the connections of the final image through the tunnel.
func enterPod(connections []image.Tracked, here image.Readdressing) error {
	var flows []podop.Flow
	for _, c := range connections {
		if c.Remote.Addr() == c.Local.Addr() { // between two of its containers
			continue
		}
		if here.Set(&c.Local); c.Remote.Addr() == c.Local.Addr() {
			return fmt.Errorf("the replacement pod has the address %v, under which the pod knows a peer that has migrated; try again", c.Local.Addr())
		}
		flows = append(flows, podop.Flow{Local: c.Local, Remote: c.Remote})
	}
	return podnet.Expect(slices.Collect(maps.Values(here)), flows)
}
