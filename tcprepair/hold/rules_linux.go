package hold

import (
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// The firewall's tables have the hold's name behind these, one at the devices
// for what comes in, one for what goes out.
const (
	inTable  = "pagurus-hold-in-"
	outTable = "pagurus-hold-out-"
)

// priority comes before connection tracking and whatever the host has.
const priority = -500

// holdChain has the rules that the chains of all devices jump to.
const holdChain = "hold"

// sets are the flows in the forms in which packets can be looked up.
type sets struct{ firewall.IP }

var families = []sets{{firewall.IPv4}, {firewall.IPv6}}

// A stage is what is held back of the flows.
type stage string

const (
	handshakes stage = "-syn" // segments that begin a connection
	everything stage = ""
	strays     stage = "-rst" // of what goes out: resets that answer segments without a socket
)

// install adds rules that match nothing yet. Held packets go to the device with
// this index. Devices that have disappeared are left out.
func install(c *Config, device int) error {
	for devices := c.Devices; ; {
		err := firewall.Commit(captureRules(c, devices, device), dropRules(c))
		if err == nil {
			return nil
		}
		left, listErr := firewall.Existing(devices)
		if listErr != nil || len(left) == len(devices) || len(left) == 0 {
			return fmt.Errorf("installing nftables rules: %w", err)
		}
		devices = left
	}
}

func captureRules(c *Config, devices []string, to int) *firewall.Batch {
	b := &firewall.Batch{Table: table(c.Name, incoming), Create: true}
	capture := firewall.Rule{
		&expr.Counter{},
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(uint32(to))},
		&expr.Dup{RegDev: 1, IsRegDevSet: true},
	}
	b.AddChain(firewall.Chain{Name: holdChain})
	for f, width := range c.kinds() {
		for _, stage := range []stage{handshakes, everything} {
			set := f.set(width, stage)
			b.AddSizedSet(set, c.setSize(width, stage), f.types(width)...)
			var others firewall.Rule
			if stage == handshakes {
				others = f.notFrom(c.Exempt)
			}
			for _, protocol := range width.protocols(stage) {
				b.AddRule(holdChain, f.Protocol(protocol), f.among(set, width, f.Destination(), f.Source()), stage.match(), others, capture, firewall.Drop)
			}
		}
	}
	for i, device := range devices {
		name := fmt.Sprint("in-", i)
		b.AddChain(firewall.Chain{Name: name, Hook: nftables.ChainHookIngress, Priority: priority, Device: device})
		b.AddRule(name, firewall.NotInjected, firewall.Jump(holdChain))
	}
	return b
}

// dropRules drops the segments that the held sockets send. It also drops segments
// for them from a device that is newer than the hold, which TCP then retransmits.
func dropRules(c *Config) *firewall.Batch {
	b := &firewall.Batch{Table: table(c.Name, outgoing), Create: true}
	const out, uncaptured = "out", "uncaptured"
	b.AddChain(firewall.Chain{Name: out, Hook: nftables.ChainHookOutput, Priority: priority})
	b.AddChain(firewall.Chain{Name: uncaptured, Hook: nftables.ChainHookPrerouting, Priority: priority})
	for f, width := range c.kinds() {
		tcp := f.Protocol(protocolTCP)
		for _, stage := range []stage{everything, strays} {
			set := f.set(width, stage)
			b.AddSizedSet(set, c.setSize(width, stage), f.types(width)...)
			sent := f.among(set, width, f.Source(), f.Destination())
			b.AddRule(out, firewall.NotInjected, tcp, sent, stage.match(), firewall.Drop)
			if stage == strays {
				b.AddRule(out, mute, tcp, sent, firewall.Drop)
			} else {
				b.AddRule(uncaptured, firewall.NotInjected, tcp, f.among(set, width, f.Destination(), f.Source()), firewall.Drop)
			}
		}
	}
	return b
}

// setSize is the capacity of a set, or 0 for one that grows. While flows are replaced, both the old and the new count.
func (c *Config) setSize(w width, s stage) int {
	if w != withPeers || s != everything {
		return 0
	}
	return 2 * c.MaxFlows
}

// mute begins a rule for packets that nobody is to get.
var mute = firewall.Meta(expr.MetaKeyPRIORITY, tcprepair.Mute)

// kinds are the forms that the flows have.
func (c *Config) kinds() iter.Seq2[*sets, width] {
	return func(yield func(*sets, width) bool) {
		for i := range families {
			for _, width := range []width{withPeers, withPorts, addressesOnly} {
				wanted := c.Peers && width != addressesOnly || len(families[i].keys(c.Flows, width)) > 0
				if wanted && !yield(&families[i], width) {
					return
				}
			}
		}
	}
}

// match ends a rule with what a stage is about.
func (s stage) match() []expr.Any {
	var mask, value byte // of the flags those that are looked at, and those that are set
	switch s {
	case everything:
		return nil
	case handshakes:
		mask, value = flagFIN|flagSYN|flagRST|flagACK, flagSYN
	case strays: // other resets acknowledge something (RFC 9293, 3.5.2)
		mask, value = flagRST|flagACK, flagRST
	}
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flagsAt, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{value}},
	}
}

// beginHandshakes makes the rules capture new connections.
func beginHandshakes(c *Config) error {
	in := firewall.Batch{Table: table(c.Name, incoming)}
	for f, width := range c.kinds() {
		in.AddElements(f.set(width, handshakes), f.keys(c.Flows, width))
	}
	if err := firewall.Commit(&in); err != nil {
		return fmt.Errorf("filling nftables sets: %w", err)
	}
	return nil
}

// begin makes the rules hold all packets of the flows.
func begin(c *Config) error {
	in, out := firewall.Batch{Table: table(c.Name, incoming)}, firewall.Batch{Table: table(c.Name, outgoing)}
	for f, width := range c.kinds() {
		keys := f.keys(c.Flows, width)
		in.AddElements(f.set(width, everything), keys)
		out.AddElements(f.set(width, everything), keys)
	}
	return captureThenDrop(&in, &out)
}

// captureThenDrop commits new flows, and returns when no packet can have missed them. It needs two transactions:
// a packet that has passed the capture rule before the first must also pass the drop rule in prerouting.
func captureThenDrop(in, out *firewall.Batch) error {
	for _, b := range []*firewall.Batch{in, out} {
		if err := firewall.Commit(b); err != nil {
			return fmt.Errorf("filling nftables sets: %w", err)
		}
		settle()
	}
	return nil
}

// replace exchanges the flows that begin has put into the sets for others.
func replace(c *Config, flows []Flow) error {
	in, out := firewall.Batch{Table: table(c.Name, incoming)}, firewall.Batch{Table: table(c.Name, outgoing)}
	added, removed := false, false
	for f, width := range c.kinds() {
		before, now := f.keys(c.Flows, width), f.keys(flows, width)
		gone, fresh := difference(before, now), difference(now, before)
		added, removed = added || len(fresh) > 0, removed || len(gone) > 0
		for _, b := range []*firewall.Batch{&in, &out} {
			b.DeleteElements(f.set(width, everything), gone)
			b.AddElements(f.set(width, everything), fresh)
		}
	}
	if added {
		return captureThenDrop(&in, &out)
	}
	if removed {
		if err := firewall.Commit(&in, &out); err != nil {
			return fmt.Errorf("changing nftables sets: %w", err)
		}
	}
	return nil
}

// difference returns the keys that are in all but not in except, once each.
func difference(all, except [][]byte) (rest [][]byte) {
	seen := make(map[string]bool, len(except))
	for _, key := range except {
		seen[string(key)] = true
	}
	for _, key := range all {
		if !seen[string(key)] {
			seen[string(key)], rest = true, append(rest, key)
		}
	}
	return rest
}

// letOut makes the rules for what goes out match but strays, at once.
func letOut(c *Config) error {
	out := firewall.Batch{Table: table(c.Name, outgoing)}
	for f, width := range c.kinds() {
		out.FlushSet(f.set(width, everything))
		out.AddElements(f.set(width, strays), f.keys(c.Flows, width))
	}
	if err := firewall.Commit(&out); err != nil && !errors.Is(err, unix.ENOENT) { // it is gone
		return fmt.Errorf("letting packets out: %w", err)
	}
	return nil
}

// letThrough makes the rules of one direction match nothing any more.
func letThrough(name string, d direction) error {
	conn, err := firewall.New()
	if err != nil {
		return err
	}
	sets, err := conn.GetSets(table(name, d))
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("listing nftables sets: %w", err)
	}
	b := firewall.Batch{Table: table(name, d)}
	for _, set := range sets {
		b.FlushSet(set.Name)
	}
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("letting packets through: %w", err)
	}
	return nil
}

// counted returns how many packets the rules have held in all.
func counted(name string) (held int, err error) {
	conn, err := firewall.New()
	if err != nil {
		return 0, err
	}
	rules, err := conn.GetRules(table(name, incoming), &nftables.Chain{Name: holdChain})
	if err != nil {
		return 0, fmt.Errorf("listing rules: %w", err)
	}
	for _, rule := range rules {
		for _, e := range rule.Exprs {
			if counter, ok := e.(*expr.Counter); ok {
				held += int(counter.Packets)
			}
		}
	}
	return held, nil
}

// installed are the names of holds with rules.
func installed() ([]string, error) {
	conn, err := firewall.New()
	if err != nil {
		return nil, err
	}
	tables, err := conn.ListTables()
	if err != nil {
		return nil, fmt.Errorf("listing firewall tables: %w", err)
	}
	var names []string
	for _, t := range tables {
		for _, prefix := range []string{inTable, outTable} {
			if name, ok := strings.CutPrefix(t.Name, prefix); ok {
				names = append(names, name)
			}
		}
	}
	return names, nil
}

// table is the one of a hold that has the rules for a direction.
func table(name string, d direction) *nftables.Table {
	if d == outgoing {
		return &nftables.Table{Family: nftables.TableFamilyINet, Name: outTable + name}
	}
	return &nftables.Table{Family: nftables.TableFamilyNetdev, Name: inTable + name}
}

// uninstall takes the rules for one direction away, if they are there.
func uninstall(name string, d direction) error {
	if err := firewall.Remove(table(name, d)); err != nil {
		return fmt.Errorf("removing the firewall's rules: %w", err)
	}
	return nil
}

type direction bool

const (
	incoming direction = false
	outgoing direction = true
)

// A width is how much of a packet is looked at.
type width uint8

const (
	withPeers width = iota
	withPorts
	addressesOnly
)

func (f *Flow) width() width {
	switch {
	case f.Remote.IsValid():
		return withPeers
	case f.Local.Port() != 0:
		return withPorts
	}
	return addressesOnly
}

// protocols are what is held back at a stage. The rules find the protocol in every
// fragment, also behind headers of IPv6 (nft_set_pktinfo_ipv4, ipv6_find_hdr), but ports
// in the first ones alone (nft_payload_eval): who looks at ports cannot hold datagrams.
func (w width) protocols(s stage) []byte {
	if w == addressesOnly && s == everything {
		return []byte{protocolTCP, protocolUDP}
	}
	return []byte{protocolTCP}
}

// set names the set of flows of that width. Its keys begin with the local end.
func (f *sets) set(w width, s stage) string {
	return fmt.Sprintf("ip%d%s%s", 8*f.AddressBytes, s, [...]string{withPeers: "-peers", addressesOnly: "-all"}[w])
}

// fields is how many of local address, local port, remote address and remote port a key has.
func (w width) fields() int { return [...]int{withPeers: 4, withPorts: 2, addressesOnly: 1}[w] }

func (f *sets) types(w width) []nftables.SetDatatype { return f.KeyTypes(2)[:w.fields()] }

func (f *sets) keys(flows []Flow, w width) (all [][]byte) {
	for _, flow := range flows {
		switch local := flow.Local.Addr().Unmap(); {
		case flow.width() != w || !f.Has(local):
		case w == addressesOnly:
			all = append(all, local.AsSlice())
		case w == withPorts:
			all = append(all, firewall.Key(flow.Local))
		default:
			all = append(all, firewall.Key(flow.Local, flow.Remote))
		}
	}
	return all
}

// among matches the packets of a set's flows, given where they have each end.
func (f *sets) among(set string, w width, local, remote []firewall.Field) firewall.Rule {
	return firewall.In(set, slices.Concat(local, remote)[:w.fields()])
}

// notFrom matches the packets whose source is none of some addresses.
func (f *sets) notFrom(peers []netip.Addr) (rule firewall.Rule) {
	for _, a := range peers {
		if f.Has(a) {
			rule = append(rule,
				&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.SourceAt, Len: f.AddressBytes},
				&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: a.AsSlice()})
		}
	}
	return rule
}
