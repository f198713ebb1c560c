package forward

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// A family is a version of IP, and where it has addresses.
type family struct {
	firewall.IP
	domain      uint8
	protocol    uint32 // where the protocol stands in the header
	headerBytes uint32 // of one without options
	icmp        icmp
}

// icmp is how errors are told: in messages whose type, without some bits, is this one.
type icmp struct{ protocol, without, typ byte }

var families = []family{
	{
		domain: unix.AF_INET, IP: firewall.IPv4, protocol: 9, headerBytes: 20,
		icmp: icmp{unix.IPPROTO_ICMP, 8, 3}, // destination unreachable (3), as by a path with a smaller MTU, and time exceeded (11)
	},
	{
		domain: unix.AF_INET6, IP: firewall.IPv6, protocol: 6, headerBytes: 40,
		icmp: icmp{unix.IPPROTO_ICMPV6, 3, 0}, // destination unreachable (1), packet too big (2), time exceeded (3)
	},
}

// set is the name of the set with the family's flows.
func (f *family) set() string { return fmt.Sprint("flows", 8*f.AddressBytes) }

// matches begin the rules for a set's flows: one for segments from their peers, and
// one for ICMP errors about segments to the peers.
func (f *family) matches() []firewall.Rule {
	const (
		quoted = 8 // where the packet begins that an error is about (RFC 792, RFC 4443)
		port   = 2 // bytes
	)
	at, addresses, ports := firewall.Transport, quoted+f.SourceAt, quoted+f.headerBytes
	return []firewall.Rule{
		slices.Concat(f.Protocol(unix.IPPROTO_TCP), firewall.In(f.set(), f.Source(), f.Destination())),
		slices.Concat(
			f.Protocol(f.icmp.protocol),
			firewall.Rule{
				firewall.Load(at(0, 1)),
				&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{^f.icmp.without}, Xor: []byte{0}},
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{f.icmp.typ}},
				firewall.Load(at(quoted+f.protocol, 1)),
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			},
			firewall.In(f.set(), []firewall.Field{ // it went the other way
				at(addresses+f.AddressBytes, f.AddressBytes), at(ports+port, port), at(addresses, f.AddressBytes), at(ports, port),
			}),
		),
	}
}

// replace makes a table, unless it is there, with these flows and no others, and with what else add puts into the batch.
// Flows that stay are not touched: before Linux 6.17, a packet that looks for one while another takes its place finds
// neither.
func replace(t *nftables.Table, wanted []Flow, add func(*firewall.Batch) error) error {
	for try := 1; ; try++ {
		conn, err := firewall.New()
		if err != nil {
			return err
		}
		there, _, err := flows(conn, t)
		if err != nil {
			return err
		}
		b := firewall.Batch{Table: t, Create: true}
		for i := range families {
			f := &families[i]
			b.AddSet(f.set(), 0, f.KeyTypes(2)...)
			b.DeleteElements(f.set(), f.keys(without(there, wanted)))
			b.AddElements(f.set(), f.keys(without(wanted, there)))
		}
		if err := add(&b); err != nil {
			return err
		}
		if err = firewall.Commit(&b); err == nil {
			return nil
		}
		if !errors.Is(err, unix.ENOENT) || try == mostTries { // somebody else may have deleted some
			return fmt.Errorf("installing the firewall's rules: %w", err)
		}
	}
}

const mostTries = 5

// flows are those in a table's sets; ok is whether the table is there.
func flows(conn *nftables.Conn, t *nftables.Table) (all []Flow, ok bool, err error) {
	for i := range families {
		some, err := families[i].read(t)
		if err != nil {
			if there, err := exists(conn, t); err == nil && !there {
				return nil, false, nil
			}
			return nil, false, fmt.Errorf("listing the firewall's sets: %w", err)
		}
		all = append(all, some...)
	}
	return all, true, nil
}

// read lists a set. The kernel makes its table larger or smaller some time after it has
// changed, and a list made meanwhile has some elements twice or not at all
// (nft_rhash_walk): so it has to be the same twice.
func (f *family) read(t *nftables.Table) ([]Flow, error) {
	var last map[Flow]bool
	for range mostReads {
		keys, err := firewall.SetKeys(t, f.set())
		if err != nil {
			return nil, err
		}
		found, twice := make(map[Flow]bool, len(keys)), false
		for _, key := range keys {
			if flow, ok := f.flow(key); ok {
				twice = twice || found[flow]
				found[flow] = true
			}
		}
		if last != nil && !twice && maps.Equal(found, last) {
			return slices.Collect(maps.Keys(found)), nil
		}
		last = found
	}
	return nil, errors.New("the set keeps changing")
}

// mostReads bounds that.
const mostReads = 100

func exists(conn *nftables.Conn, t *nftables.Table) (bool, error) {
	names, err := named(conn, t.Family, t.Name)
	return slices.Contains(names, ""), err
}

// remove takes a table away, if it is there.
func remove(t *nftables.Table) error {
	if err := firewall.Remove(t); err != nil {
		return fmt.Errorf("removing the firewall's rules: %w", err)
	}
	return nil
}

// named are the names of the tables that begin so.
func named(conn *nftables.Conn, family nftables.TableFamily, prefix string) ([]string, error) {
	tables, err := conn.ListTablesOfFamily(family)
	if err != nil {
		return nil, fmt.Errorf("listing firewall tables: %w", err)
	}
	var names []string
	for _, t := range tables {
		if name, ok := strings.CutPrefix(t.Name, prefix); ok {
			names = append(names, name)
		}
	}
	return names, nil
}
