package podnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// A conntrack entry cannot be changed, only deleted and created. A packet that misses it would be balanced to another
// endpoint, or reach the peer untranslated, and either would reset the connection. Apply therefore takes three steps:
//
//  1. The old entry is copied into a zone of its own, for the packets that the pod still sends from its old address.
//  2. Rules assign those packets to the zone, and drop any other packet of the connection that finds no entry.
//  3. The entry is replaced. Only a packet in these few microseconds is dropped.
//
// Settle removes the rules and the copy once the pod sends from its new address.
const (
	oldPathZone = 0x7067
	// oldPathFor ends the effect of an Apply that is never settled.
	oldPathFor = time.Hour
)

func repointTable(pod string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "pagurus-repoint-" + pod}
}

// Entries returns the node's conntrack entries of those flows that have one.
func Entries(flows []podop.Flow) ([]conntrack.Entry, error) {
	return conntrack.Lookup(convert.Each(flows, func(f podop.Flow) conntrack.Entry { return conntrack.Entry{Local: f.Local, Remote: f.Remote} }))
}

// ChooseRelays sets Relay, for a replacement with an address.
func ChooseRelays(all []podop.Traced, replacement netip.Addr) error {
	const tries, firstPort = 100, 1024
	routes, err := netlink.RouteGet(replacement.AsSlice())
	if err != nil {
		return fmt.Errorf("looking up the route to %v: %w", replacement, err)
	}
	own, _ := netip.AddrFromSlice(routes[0].Src.To4())
	tried := make(map[podop.Flow]bool)
	for range tries {
		chosen := make(map[podop.Flow]*podop.Traced)
		for i := range all {
			f := podop.Flow{Local: netip.AddrPortFrom(replacement, all[i].Local.Port()), Remote: netip.AddrPortFrom(own, firstPort+rand.N[uint16](math.MaxUint16-firstPort))}
			if !all[i].Relay.IsValid() && !tried[f] {
				all[i].Relay, chosen[f], tried[f] = f.Remote, &all[i], true
			}
		}
		taken, err := Entries(slices.Collect(maps.Keys(chosen)))
		for _, e := range taken {
			chosen[podop.Flow{Local: e.Local, Remote: e.Remote}].Relay = netip.AddrPort{}
		}
		if err != nil || !slices.ContainsFunc(all, func(t podop.Traced) bool { return !t.Relay.IsValid() }) {
			return err
		}
	}
	return nil // the others stay forwarded
}

// split returns the entries that are created, those that they replace, and those that are only removed.
func split(changes []podop.Change) (created, replaced, removed []conntrack.Entry) {
	for _, c := range changes {
		switch {
		case c.New != nil && c.Old != nil:
			created, replaced = append(created, *c.New), append(replaced, *c.Old)
		case c.New != nil:
			created = append(created, *c.New)
		case c.Old != nil:
			removed = append(removed, *c.Old)
		}
	}
	return created, replaced, removed
}

// Apply creates the new path of a pod's connections on this node, and keeps the old one working.
func Apply(pod string, changes []podop.Change) error {
	created, replaced, removed := split(changes)
	// The removed entries are about to see only one direction.
	if err := errors.Join(conntrack.Loosen(removed), conntrack.AddInZone(replaced, oldPathZone, oldPathFor)); err != nil || len(created) == 0 {
		return err
	}
	if err := guard(pod, replaced); err != nil {
		return fmt.Errorf("installing the rules for repointing: %w", err)
	}
	const tries = 5 // a colliding SYN can take a tuple between its deletion and its creation
	for range tries {
		missing, err := unapplied(changes)
		if err != nil || len(missing) == 0 {
			return err
		}
		if err := conntrack.Supersede(missing); err != nil {
			return err
		}
	}
	return errors.New("other connections keep taking the conntrack entries for repointing")
}

// unapplied returns the entries that are yet to be created.
func unapplied(changes []podop.Change) ([]conntrack.Entry, error) {
	created, replaced, _ := split(changes)
	done, err1 := conntrack.LookupLoose(created)     // an equal entry of a colliding connection would find every segment invalid
	closed, err2 := conntrack.LookupClosed(replaced) // a new entry would outlive such a connection by days
	skip := make(map[conntrack.Entry]bool)
	for _, e := range slices.Concat(done, closed) {
		skip[e] = true
	}
	created, _, _ = split(slices.DeleteFunc(slices.Clone(changes), func(c podop.Change) bool { return c.New == nil || skip[*c.New] || c.Old != nil && skip[*c.Old] }))
	return created, errors.Join(err1, err2)
}

func guard(pod string, replaced []conntrack.Entry) error {
	if len(replaced) == 0 {
		return nil
	}
	const oldSet, newSet, beforeConntrack, afterConntrack = "old", "new", -290, -190
	sent := func(e conntrack.Entry) []byte { return firewall.Key(e.Local, e.Remote) }
	received := func(e conntrack.Entry) []byte { return firewall.Key(e.WireRemote, e.WireLocal) }
	b := firewall.Batch{Table: repointTable(pod), Create: true}
	b.AddSet(oldSet, oldPathFor, firewall.IPv4.KeyTypes(2)...)
	b.AddSet(newSet, oldPathFor, firewall.IPv4.KeyTypes(2)...)
	b.AddElements(oldSet, convert.Each(replaced, sent))
	b.AddElements(newSet, convert.Each(replaced, received))

	b.SetChain(firewall.Chain{Name: "zone", Hook: nftables.ChainHookPrerouting, Priority: beforeConntrack},
		slices.Concat(isTCP, firewall.In(oldSet, source, destination), firewall.Rule{
			&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint16(nil, oldPathZone)},
			&expr.Ct{Key: expr.CtKeyZONE, Register: 1, SourceRegister: true},
		}))
	missed := slices.Concat(hasFlags(flagSYN, 0), firewall.In(newSet, source, destination),
		tracked(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitINVALID, expr.CmpOpNeq, 0), firewall.Drop)
	b.SetChain(firewall.Chain{Name: "received", Hook: nftables.ChainHookPrerouting, Priority: afterConntrack}, missed)
	b.SetChain(firewall.Chain{Name: "sent", Hook: nftables.ChainHookOutput, Priority: afterConntrack}, missed)
	return firewall.Commit(&b)
}

// Settle removes the old path.
func Settle(pod string, changes []podop.Change) error {
	_, replaced, removed := split(changes)
	if len(replaced) > 0 {
		if err := firewall.Remove(repointTable(pod)); err != nil {
			return fmt.Errorf("removing the rules for repointing: %w", err)
		}
	}
	return errors.Join(conntrack.DeleteInZone(replaced, oldPathZone), conntrack.Delete(removed))
}
