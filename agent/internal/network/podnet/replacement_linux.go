package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
)

var replacementTable = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: tableName}

// The keys of these sets are the remote endpoint and the local one.
const (
	forwardedSet = "forwarded" // TCP connections that use the tunnel
	reopenedSet  = "reopened"  // those for whose endpoints a SYN has arrived directly
	openingSet   = "opening"   // endpoints whose last SYN came through the tunnel
	datagramSet  = "datagrams" // UDP flows whose last datagram came through the tunnel
	directSet    = "direct"    // UDP flows with a datagram that has just arrived directly

	setSize     = 1 << 20
	rememberFor = 30 * time.Second

	// tunnelMark also numbers the routing table that leads into the tunnel.
	tunnelMark = 0x7068
)

// arrivalSet has the pod's address for a short time after the freeze. The processes may then still answer datagrams that the source has received.
const arrivalSet, arrivalFor = "arrival", 2 * time.Second

func tunnelRule() *netlink.Rule {
	r := netlink.NewRule()
	r.Family, r.Priority, r.Table, r.Mark = unix.AF_INET, 99, tunnelMark, tunnelMark
	return r
}

func configureReplacement(tunnel int, peer netip.Addr) error {
	_, uplink, err := defaultGateway()
	if err != nil {
		return err
	}
	// Datagrams are fragmented here, because the old sandbox cannot do it.
	// The lock keeps the tunnel from lowering the path MTU, which would cost each connection a retransmission.
	route := &netlink.Route{LinkIndex: tunnel, Table: tunnelMark, Gw: peer.AsSlice(), MTU: uplink.MTU, MTULock: true}
	if err := cmp.Or(netlink.RouteReplace(route), netlink.RuleAdd(tunnelRule())); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("routing through the pod's tunnel: %w", err)
	}
	b := firewall.Batch{Table: replacementTable, Create: true}
	key := firewall.IPv4.KeyTypes(2)
	b.AddDynamicSet(forwardedSet, 0, setSize, key...)
	b.AddDynamicSet(reopenedSet, rememberFor, setSize, key...)
	b.AddDynamicSet(openingSet, rememberFor, setSize, key...)
	b.AddDynamicSet(datagramSet, rememberFor, setSize, key...)
	b.AddDynamicSet(directSet, arrivalFor, setSize, key...)
	b.AddSet(arrivalSet, arrivalFor, nftables.TypeIPAddr)

	inner, in, out := firewall.From(device), slices.Concat(source, destination), slices.Concat(destination, source)
	b.SetChain(firewall.Chain{Name: "received", Hook: nftables.ChainHookPrerouting, Priority: priority},
		slices.Concat(inner, isForged, firewall.Drop),
		slices.Concat(inner, isSYNACK, firewall.Drop), // a socket that was connecting has begun again, from the new address
		slices.Concat(inner, isSYN, firewall.Delete(reopenedSet, in), firewall.Update(openingSet, in)),
		slices.Concat(inner, isUDP, firewall.Update(datagramSet, in)),
		slices.Concat(inner, firewall.Accept),
		slices.Concat(isSYN, firewall.Delete(openingSet, in)),
		slices.Concat(isSYN, firewall.In(forwardedSet, in), firewall.Update(reopenedSet, in)),
		slices.Concat(isUDP, firewall.Delete(datagramSet, in)),
		slices.Concat(isUDP, firewall.In(arrivalSet, destination[:1]), firewall.Update(directSet, in)))
	// A SYN may only collide with a connection that uses the other path. A SYN-ACK proves that there is none.
	b.SetChain(firewall.Chain{Name: "sent", Type: nftables.ChainTypeRoute, Hook: nftables.ChainHookOutput},
		slices.Concat(isSYNACK, firewall.In(reopenedSet, out), firewall.Delete(forwardedSet, out)),
		slices.Concat(isSYNACK, firewall.In(openingSet, out), firewall.Update(forwardedSet, out)),
		slices.Concat(isSYN, firewall.Delete(forwardedSet, out)),
		slices.Concat(isRefusal, firewall.In(openingSet, out), setMark(tunnelMark)),
		slices.Concat(isTCP, firewall.In(forwardedSet, out), setMark(tunnelMark)),
		slices.Concat(isUDP, firewall.In(datagramSet, out), setMark(tunnelMark)),
		slices.Concat(isUDP, firewall.In(directSet, out), firewall.Accept),
		slices.Concat(isUDP, firewall.In(arrivalSet, source[:1]), isForOtherHost, setMark(tunnelMark)))
	// The node would route the outer packet by the mark.
	b.SetChain(firewall.Chain{Name: "routed", Hook: nftables.ChainHookPostrouting}, slices.Concat(firewall.Meta(expr.MetaKeyMARK, tunnelMark), setMark(0)))
	if err := firewall.CommitUnprotected(&b); err != nil {
		return fmt.Errorf("installing the rules of the pod's tunnel: %w", err)
	}
	return nil
}

func keyOf(f podop.Flow) []byte { return firewall.Key(f.Remote, f.Local) }

// Expect routes connections through the tunnel, and the first datagrams from the pod's address.
func Expect(own []netip.Addr, flows []podop.Flow) error {
	b := firewall.Batch{Table: replacementTable}
	b.AddElements(arrivalSet, convert.Each(own, netip.Addr.AsSlice))
	b.AddElements(forwardedSet, convert.Each(flows, keyOf))
	if err := firewall.CommitUnprotected(&b); err != nil {
		return fmt.Errorf("routing connections through the pod's tunnel: %w", err)
	}
	return nil
}

// Switch takes connections out of the tunnel.
func Switch(flows []podop.Flow) error {
	b, keys := firewall.Batch{Table: replacementTable}, convert.Each(flows, keyOf)
	b.AddElements(forwardedSet, keys) // deleting a missing key would fail
	b.DeleteElements(forwardedSet, keys)
	if err := firewall.CommitUnprotected(&b); err != nil {
		return fmt.Errorf("taking connections out of the pod's tunnel: %w", err)
	}
	return nil
}

// Forwarded lists the open connections that use the tunnel.
func Forwarded() ([]podop.Flow, error) {
	flows, err := Flows()
	if err != nil {
		return nil, err
	}
	known := make(map[string]bool)
	for range 2 { // a dump can miss keys while the kernel resizes the set
		keys, err := firewall.SetKeys(replacementTable, forwardedSet)
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("listing the pod's forwarded connections: %w", err)
		}
		for _, key := range keys {
			known[string(key)] = true
		}
	}
	return slices.DeleteFunc(flows, func(f podop.Flow) bool { return !known[string(keyOf(f))] }), nil
}

// Reset aborts connections. On a kernel without CONFIG_INET_DIAG_DESTROY, they are left to time out.
func Reset(flows []podop.Flow) {
	for _, f := range flows {
		_ = netlink.SocketDestroy(net.TCPAddrFromAddrPort(f.Local), net.TCPAddrFromAddrPort(f.Remote))
	}
}
