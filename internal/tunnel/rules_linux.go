package tunnel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

const (
	peerSet     = "peers"
	expectedSet = "expected"
	// expectFor covers a switch-over and the time until earlier hosts stop forwarding.
	expectFor = 30 * time.Second

	beforeConntrack = -490
	// FilterPriority is where the prerouting hook drops packets from the tunnel that
	// lack firewall.DeliverMark.
	FilterPriority = 1100
)

var versions = []firewall.IP{firewall.IPv4, firewall.IPv6}

// table is per IP version, because the inet family has no dup statement.
func table(v firewall.IP) *nftables.Table {
	return &nftables.Table{Family: v.Family, Name: "pagurus-tunnel"}
}

func installRules(port uint16) error {
	ipv4 := innerRules(firewall.IPv4)
	ipv4.AddSet(peerSet, 0, nftables.TypeIPAddr)
	outer := append(firewall.IPv4.Protocol(unix.IPPROTO_UDP),
		firewall.Load(firewall.IPv4.Destination()[1]), &expr.Cmp{Register: 1, Data: binaryutil.BigEndian.PutUint16(port)})
	ipv4.SetChain(firewall.Chain{Name: "members", Hook: nftables.ChainHookInput, Priority: beforeConntrack},
		slices.Concat(outer, firewall.In(peerSet, firewall.IPv4.Source()[:1]), firewall.Accept),
		slices.Concat(outer, firewall.Rule{&expr.Counter{}}, firewall.Drop))
	if err := firewall.Commit(ipv4, innerRules(firewall.IPv6)); err != nil {
		return fmt.Errorf("installing nftables rules: %w", err)
	}
	return nil
}

// innerRules handles decapsulated packets. Package forward has already labelled
// replies of forwarded connections as untracked, and marks packets for migrated
// sockets between the two chains.
func innerRules(v firewall.IP) *firewall.Batch {
	b := &firewall.Batch{Table: table(v), Create: true}
	b.AddSet(expectedSet, expectFor, v.KeyTypes(2)...)
	inner, tcp := firewall.From(Device), v.Protocol(unix.IPPROTO_TCP)
	// dup sends a copy as if this host had written it. Routing the original would
	// need IP forwarding, accept_local and a rule in the host's forward chain.
	resend := firewall.Rule{firewall.Load(v.Destination()[0]), &expr.Dup{RegAddr: 1}}
	b.SetChain(firewall.Chain{Name: "replies", Hook: nftables.ChainHookPrerouting, Priority: beforeConntrack},
		slices.Concat(inner, tcp, firewall.In(expectedSet, v.Destination(), v.Source()), firewall.SetUntracked),
		slices.Concat(inner, firewall.IsUntracked, resend, firewall.Drop),
		slices.Concat(inner, tcp, firewall.In(expectedSet, v.Source(), v.Destination()), firewall.SetDelivered))
	b.SetChain(firewall.Chain{Name: "migrated", Hook: nftables.ChainHookPrerouting, Priority: FilterPriority},
		slices.Concat(inner, firewall.IsDelivered, firewall.Accept),
		slices.Concat(inner, firewall.Rule{&expr.Counter{}}, firewall.Drop))
	return b
}

func removeRules() error {
	return errors.Join(firewall.Remove(table(firewall.IPv4)), firewall.Remove(table(firewall.IPv6)))
}

func allowPeer(peer netip.Addr) error {
	b := firewall.Batch{Table: table(firewall.IPv4)}
	b.AddElements(peerSet, [][]byte{peer.AsSlice()})
	return firewall.Commit(&b)
}

func denyPeer(peer netip.Addr) error {
	b := firewall.Batch{Table: table(firewall.IPv4)}
	b.DeleteElements(peerSet, [][]byte{peer.AsSlice()})
	return firewall.Commit(&b)
}

type flow = struct{ Local, Remote netip.AddrPort }

// Expect briefly accepts both directions of connections at this host's own addresses
// that are leaving or returning. The new host replies before forwarding is set up,
// and the old host sends held packets after forwarding has ended. Without a tunnel
// it does nothing.
func Expect[F ~flow](flows []F) error {
	if link, err := device(); link == nil || len(flows) == 0 {
		return err
	}
	var batches []*firewall.Batch
	for _, v := range versions {
		var keys [][]byte
		seen := make(map[flow]bool)
		for i := range flows {
			if f := flow(flows[i]); v.Has(f.Local.Addr()) && !seen[f] {
				seen[f] = true
				keys = append(keys, firewall.Key(f.Remote, f.Local))
			}
		}
		b := &firewall.Batch{Table: table(v)}
		b.AddElements(expectedSet, keys)
		b.DeleteElements(expectedSet, keys) // adding alone would keep an earlier expiry
		b.AddElements(expectedSet, keys)
		batches = append(batches, b)
	}
	if err := firewall.Commit(batches...); err != nil {
		return fmt.Errorf("accepting connections from the tunnel: %w", err)
	}
	return nil
}
