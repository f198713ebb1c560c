package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// A family is a version of IP, and where it has addresses.
type family struct {
	domain       uint8
	network      uint16
	addresses    uint32 // where the source address begins in the header; the destination's follows
	addressBytes uint32
	protocol     uint32 // where the protocol stands in the header
	headerBytes  uint32 // of one without options
	datatype     nftables.SetDatatype
	icmp         icmp
}

// icmp is how errors are told: in messages whose type, without some bits, is this one.
type icmp struct{ protocol, without, typ byte }

var families = []family{
	{
		domain: unix.AF_INET, network: unix.ETH_P_IP, addresses: 12, addressBytes: 4, protocol: 9, headerBytes: 20, datatype: nftables.TypeIPAddr,
		icmp: icmp{unix.IPPROTO_ICMP, 8, 3}, // destination unreachable (3), as by a path with a smaller MTU, and time exceeded (11)
	},
	{
		domain: unix.AF_INET6, network: unix.ETH_P_IPV6, addresses: 8, addressBytes: 16, protocol: 6, headerBytes: 40, datatype: nftables.TypeIP6Addr,
		icmp: icmp{unix.IPPROTO_ICMPV6, 3, 0}, // destination unreachable (1), packet too big (2), time exceeded (3)
	},
}

func (f *family) has(a netip.Addr) bool { return uint32(a.BitLen()) == 8*f.addressBytes }

// set is the name of the set with the family's flows.
func (f *family) set() string { return fmt.Sprint("flows", 8*f.addressBytes) }

func (f *family) types() []nftables.SetDatatype {
	return []nftables.SetDatatype{f.datatype, nftables.TypeInetService, f.datatype, nftables.TypeInetService}
}

func (f *family) keyType() nftables.SetDatatype { return nftables.MustConcatSetType(f.types()...) }

// matches begin the rules for a set's flows: one for what their peers send, and one for what is said of packets to
// the peers (ICMP), on the way or at its end.
func (f *family) matches() [][]any {
	network := func(offset uint32) *expr.Payload {
		return &expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: f.addressBytes}
	}
	transport := func(offset, length uint32) *expr.Payload {
		return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: length}
	}
	const (
		quoted = 8 // where the packet begins that an error is about (RFC 792, RFC 4443)
		port   = 2 // bytes
	)
	ports := quoted + f.headerBytes
	return [][]any{
		slices.Concat(
			f.of(unix.IPPROTO_TCP),
			f.among(network(f.addresses), transport(0, port), network(f.addresses+f.addressBytes), transport(port, port)),
		),
		slices.Concat(
			f.of(f.icmp.protocol),
			[]any{
				transport(0, 1),
				&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{^f.icmp.without}, Xor: []byte{0}},
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{f.icmp.typ}},
				transport(quoted+f.protocol, 1),
				&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
			},
			f.among( // it went the other way
				transport(quoted+f.addresses+f.addressBytes, f.addressBytes), transport(ports+port, port),
				transport(quoted+f.addresses, f.addressBytes), transport(ports, port)),
		),
	}
}

// of lets packets of a protocol pass.
func (f *family) of(protocol byte) []any {
	return []any{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, f.network)},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
	}
}

// among lets those pass whose ends, the peer's first, are in the set.
func (f *family) among(source, sourcePort, destination, destinationPort *expr.Payload) []any {
	const first = uint32(unix.NFT_REG32_00)
	address := f.addressBytes / 4 // registers
	source.DestRegister, sourcePort.DestRegister = first, first+address
	destination.DestRegister, destinationPort.DestRegister = first+address+1, first+2*address+1
	return []any{source, sourcePort, destination, destinationPort, &expr.Lookup{SourceRegister: first, SetName: f.set()}}
}

// replace makes a table, unless it is there, with these flows and no others, and with what else add puts into the batch.
// Flows that stay are not touched: before Linux 6.17, a packet that looks for one while another takes its place finds
// neither.
func replace(t *nftables.Table, wanted []Flow, add func(*batch)) error {
	for try := 1; ; try++ {
		conn, err := firewall.New()
		if err != nil {
			return err
		}
		there, _, err := flows(conn, t)
		if err != nil {
			return err
		}
		b := batch{table: t}
		b.addTable()
		for i := range families {
			f := &families[i]
			b.addSet(f)
			b.deleteElements(f, f.keys(without(there, wanted)))
			b.addElements(f, f.keys(without(wanted, there)))
		}
		add(&b)
		if err = b.commit(); err == nil {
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
		some, err := families[i].read(conn, t)
		if err != nil {
			// The library does not wrap what the kernel says.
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
func (f *family) read(conn *nftables.Conn, t *nftables.Table) ([]Flow, error) {
	var last map[Flow]bool
	for range mostReads {
		elements, err := conn.GetSetElements(&nftables.Set{Table: t, Name: f.set()})
		if err != nil {
			return nil, err
		}
		found, twice := make(map[Flow]bool), false
		for _, e := range elements {
			if flow, ok := f.flow(e.Key); ok {
				twice = twice || found[flow]
				found[flow] = true
			}
		}
		if last != nil && !twice && maps.Equal(found, last) {
			return slices.Collect(maps.Keys(found)), nil
		}
		last = found
	}
	return nil, errors.New("it changes all the time")
}

// mostReads bounds that.
const mostReads = 100

func exists(conn *nftables.Conn, t *nftables.Table) (bool, error) {
	names, err := named(conn, t.Family, t.Name)
	return slices.Contains(names, ""), err
}

// remove takes a table away, if it is there.
func remove(t *nftables.Table) error {
	b := batch{table: t}
	b.deleteTable()
	if err := b.commit(); err != nil && !errors.Is(err, unix.ENOENT) {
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
