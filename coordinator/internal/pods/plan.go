package pods

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// A connection passes through the conntrack tables of one or two nodes. Repointing keeps what both ends see, and
// changes only the addresses between the nodes:
//
//	before   socket ── source's node ──────── peer's node ── peer
//	after    socket ── destination's node ─── peer's node ── peer
//
// If the peer has no node, or knows the connection by the address of the source's node, that node takes the role of the peer's.

// A path is how a connection leaves the source pod. Entries are as that pod sees them.
type path struct {
	first   podop.Traced    // on the source's node
	node    string          // the last one before the peer
	last    conntrack.Entry // on that node
	via     netip.AddrPort  // leads to that node from any other
	relayed bool            // the node is the source's, and the peer is not one of its pods
}

// A claim has a node's entries for the connections whose peers it has.
type claim struct {
	host    string
	entries []conntrack.Entry
	err     error
}

// leavesNode reports a connection that another node may know by the pod's own address.
func leavesNode(e podop.Traced) bool { return !e.PeerIsPod && !e.PeerIsHost && e.WireLocal == e.Local }

func pathsOf(source string, traced []podop.Traced, claims []claim) (paths []path) {
	claimed := make(map[podop.Flow]path)
	for _, c := range claims {
		for _, e := range c.entries {
			claimed[podop.Flow{Local: e.Local, Remote: e.Remote}] = path{node: c.host, last: e, via: e.Remote}
		}
	}
	for _, e := range traced {
		p, ok := claimed[podop.Flow{Local: e.WireLocal, Remote: e.WireRemote}]
		switch {
		case e.PeerIsPod:
			p = path{node: source, last: e.Entry, via: e.WireRemote}
		case !ok || !leavesNode(e):
			p = path{node: source, last: e.Entry, via: e.Relay, relayed: true}
		}
		p.first = e
		paths = append(paths, p)
	}
	return paths
}

func withAddress(end netip.AddrPort, a netip.Addr) netip.AddrPort {
	return netip.AddrPortFrom(a, end.Port())
}

// planOf returns the changes that lead the connections to a replacement with an address.
func planOf(t api.PodTransfer, address netip.Addr, paths []path) podop.Plan {
	batches := make(map[string]*podop.Batch)
	for _, p := range paths {
		if !p.via.IsValid() {
			continue
		}
		if batches[p.node] == nil {
			batches[p.node] = &podop.Batch{Peer: p.node, Changes: make(map[string][]podop.Change)}
		}
		b, socket := batches[p.node], podop.Flow{Local: withAddress(p.first.Local, address), Remote: p.first.Remote}
		change := func(node string, before, after *conntrack.Entry) {
			b.Changes[node] = append(b.Changes[node], podop.Change{Old: before, New: after})
		}
		b.Flows = append(b.Flows, socket)
		last := p.last
		last.Local, last.Remote = socket.Local, socket.Remote
		switch {
		case p.first.WireRemote.Addr() == p.first.Local.Addr(): // the pod has reached itself through a Service
			last.WireRemote = withAddress(last.WireRemote, address)
			change(t.To, nil, &last)
			change(t.From, &p.first.Entry, nil)
		case p.node == t.To:
			change(t.To, &p.last, &last)
		default:
			last.Remote = p.via
			change(t.To, nil, &conntrack.Entry{Local: socket.Local, Remote: socket.Remote, WireLocal: socket.Local, WireRemote: p.via, Inbound: p.first.Inbound})
			change(p.node, &p.last, &last)
		}
		if p.node != t.From {
			change(t.From, &p.first.Entry, nil)
		}
	}
	plan := podop.Plan{Pod: t.ToPod}
	for _, node := range slices.Sorted(maps.Keys(batches)) {
		plan.Batches = append(plan.Batches, *batches[node])
	}
	return plan
}

// summarize lists the connections that keep depending on the source's node. A peer on that node, such as the kubelet, depends on it anyway.
func summarize(flows []podop.Flow, paths []path) (found api.PodConnections) {
	traced := make(map[podop.Flow]bool)
	for _, p := range paths {
		if traced[podop.Flow{Local: p.first.Local, Remote: p.first.Remote}] = true; p.relayed && !p.first.PeerIsHost {
			found.Relayed = append(found.Relayed, describe(p.first.WireLocal, p.first.WireRemote))
		}
	}
	for _, f := range flows {
		if !traced[f] {
			found.Stranded = append(found.Stranded, describe(f.Local, f.Remote))
		}
	}
	return found
}

func describe(local, remote netip.AddrPort) string { return fmt.Sprintf("%v with %v", local, remote) }

func describeAll(flows []podop.Flow) (all []string) {
	for _, f := range flows {
		all = append(all, describe(f.Local, f.Remote))
	}
	return all
}
