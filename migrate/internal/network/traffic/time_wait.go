package traffic

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
)

// listTimeWaits lists connections at the addresses that go along that have ended: what their peers send
// again reaches the destination. All packets are held. On kernels that do not show them they stay
// behind, as nobody knows of them.
func (n *Network) listTimeWaits() image.TimeWaits {
	if n.TimeWaits == nil || n.Follows {
		return image.TimeWaits{}
	}
	all, others, err := n.TimeWaits.List(n.addresses(), image.MaxTimeWaits)
	if err != nil {
		return image.TimeWaits{Failed: err.Error()}
	}
	return image.TimeWaits{All: all, Others: others}
}

// mostOrphaned is how many bytes may go along in the freeze of what closed connections have to send: the other connections are waited for.
const mostOrphaned = 16 << 20

// listOrphans reads the connections at these addresses that programs have closed, and that still have something to send or to hear.
// All packets are held. Those that cannot go along are waited for.
func (n *Network) listOrphans() []*tcprepair.Socket {
	if n.Orphans == nil || n.Follows {
		return nil
	}
	all, err := n.Orphans.List(n.addresses(), mostOrphaned)
	if err != nil {
		return nil
	}
	return all
}

// stuckClosed are closed connections that cannot go along, as it looks while packets flow, and have to come to their end.
func (n *Network) stuckClosed(u netsock.Unsettled) []string {
	if len(u.Closed) == 0 || n.Orphans == nil {
		return u.Closed
	}
	along, err := n.Orphans.Foresee(n.addresses(), mostOrphaned)
	if err == nil {
		u.Without(flowsOf(along))
	}
	return u.Closed
}

func flowsOf(all []orphan.Ends) []forward.Flow {
	flows := make([]forward.Flow, len(all))
	for i, e := range all {
		flows[i] = forward.Plain(forward.Flow{Local: e.Local, Remote: e.Remote})
	}
	return flows
}

// EndOrphans has this host forget those that live at the destination by now: what is sent for them here is dropped.
func (n *Network) EndOrphans() {
	if orphan.Destroy(n.Plan.Orphans) == nil { // else they give up by themselves
		n.Plan.Orphans = nil // the address may come back, and these ends with it
	}
}

func (n *Network) addresses() []netip.Addr {
	all := make([]netip.Addr, len(n.Addresses))
	for i, p := range n.Addresses {
		all[i] = p.Addr()
	}
	return all
}
