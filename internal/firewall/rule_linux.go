package firewall

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// A Rule is a rule, or a part of one.
type Rule = []expr.Any

// Custom is an expression that the library lacks. Only a [Batch] can encode it.
type Custom struct {
	expr.Any
	Name string
	Data func(*netlink.AttributeEncoder)
}

func (c Custom) encode() ([]byte, error) {
	return nfnetlink.Encode(func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_EXPR_NAME, c.Name)
		nfnetlink.Nest(e, unix.NFTA_EXPR_DATA, c.Data)
	})
}

// Packets that Pagurus sends in a peer's name are labelled by their priority (SO_PRIORITY).
const (
	// Untracked packets bypass connection tracking and NAT. It equals tcprepair.Priority.
	Untracked = 0x70670000
	// Replayed packets were held as they came off the wire, so they still need both.
	Replayed = Untracked | 2
)

// DeliverMark is the bit of a packet's mark that has it delivered to a local socket
// although another host owns its destination address.
const DeliverMark = 1 << 27

// Common parts of rules.
var (
	Accept = Rule{&expr.Verdict{Kind: expr.VerdictAccept}}
	Drop   = Rule{&expr.Verdict{Kind: expr.VerdictDrop}}
	// NotInjected matches packets that are neither Untracked nor Replayed.
	NotInjected  = meta(expr.MetaKeyPRIORITY, ^uint32(Untracked^Replayed), expr.CmpOpNeq, Untracked)
	IsUntracked  = Meta(expr.MetaKeyPRIORITY, Untracked)
	IsDelivered  = meta(expr.MetaKeyMARK, DeliverMark, expr.CmpOpEq, DeliverMark)
	SetDelivered = Rule{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4,
			Mask: binaryutil.NativeEndian.PutUint32(^uint32(DeliverMark)), Xor: binaryutil.NativeEndian.PutUint32(DeliverMark),
		},
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true},
	}
	SetUntracked = Rule{
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(Untracked)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: 1, SourceRegister: true},
	}
)

// Meta matches a 32-bit property of the packet.
func Meta(key expr.MetaKey, value uint32) Rule {
	return Rule{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: binaryutil.NativeEndian.PutUint32(value)}}
}

func meta(key expr.MetaKey, mask uint32, op expr.CmpOp, value uint32) Rule {
	return Rule{
		&expr.Meta{Key: key, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(mask), Xor: make([]byte, 4)},
		&expr.Cmp{Op: op, Register: 1, Data: binaryutil.NativeEndian.PutUint32(value)},
	}
}

// Jump continues in another chain.
func Jump(chain string) Rule { return Rule{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }

// From matches packets that arrived on a device.
func From(device string) Rule {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, device)
	return Rule{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: name}}
}

// Forward sends a packet from an ingress hook to a neighbour at the device with an index.
func Forward(device int, to netip.Addr) Rule {
	const deviceRegister, addressRegister = unix.NFT_REG_1, unix.NFT_REG_2
	family := uint32(unix.NFPROTO_IPV4)
	if to.Is6() {
		family = unix.NFPROTO_IPV6
	}
	return Rule{
		&expr.Immediate{Register: deviceRegister, Data: binaryutil.NativeEndian.PutUint32(uint32(device))},
		&expr.Immediate{Register: addressRegister, Data: to.AsSlice()},
		Custom{Name: "fwd", Data: func(e *netlink.AttributeEncoder) {
			e.Uint32(unix.NFTA_FWD_SREG_DEV, deviceRegister)
			e.Uint32(nftaFwdSregAddr, addressRegister)
			e.Uint32(nftaFwdNfproto, family)
		}},
	}
}

// An IP describes the header of one IP version.
type IP struct {
	Family       nftables.TableFamily
	EtherType    uint16
	SourceAt     uint32 // offset of the source address; the destination follows it
	AddressBytes uint32
	AddressType  nftables.SetDatatype
}

// The IP versions.
var (
	IPv4 = IP{nftables.TableFamilyIPv4, unix.ETH_P_IP, 12, 4, nftables.TypeIPAddr}
	IPv6 = IP{nftables.TableFamilyIPv6, unix.ETH_P_IPV6, 8, 16, nftables.TypeIP6Addr}
)

// Has reports whether an address is of this version.
func (v IP) Has(a netip.Addr) bool { return uint32(a.BitLen()) == 8*v.AddressBytes }

// Protocol matches packets of this version that carry a protocol.
func (v IP) Protocol(protocol byte) Rule {
	return Rule{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
		&expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, v.EtherType)},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Register: 1, Data: []byte{protocol}},
	}
}

// A Field is a part of a packet's headers.
type Field = expr.Payload

// Transport is a field of the transport header.
func Transport(offset, length uint32) Field {
	return Field{Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: length}
}

// Source returns the source address and port.
func (v IP) Source() []Field {
	return []Field{{Base: expr.PayloadBaseNetworkHeader, Offset: v.SourceAt, Len: v.AddressBytes}, Transport(0, 2)}
}

// Destination returns the destination address and port.
func (v IP) Destination() []Field {
	return []Field{{Base: expr.PayloadBaseNetworkHeader, Offset: v.SourceAt + v.AddressBytes, Len: v.AddressBytes}, Transport(2, 2)}
}

// Load loads a field into register 1.
func Load(f Field) expr.Any {
	f.DestRegister = 1
	return &f
}

// In matches packets whose concatenated fields are a key of the set.
func In(set string, fields ...[]Field) Rule {
	return append(loadKey(fields), &expr.Lookup{SourceRegister: unix.NFT_REG32_00, SetName: set})
}

// Update adds that key to a dynamic set, or restarts its timeout.
func Update(set string, fields ...[]Field) Rule {
	return append(loadKey(fields), &expr.Dynset{SrcRegKey: unix.NFT_REG32_00, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE})
}

// Delete removes it.
func Delete(set string, fields ...[]Field) Rule {
	return append(loadKey(fields), &expr.Dynset{SrcRegKey: unix.NFT_REG32_00, SetName: set, Operation: nftDynsetOpDelete})
}

func loadKey(fields [][]Field) Rule {
	var rule Rule
	register := uint32(unix.NFT_REG32_00)
	for _, f := range slices.Concat(fields...) {
		f.DestRegister = register
		register += (f.Len + 3) / 4
		rule = append(rule, &f)
	}
	return rule
}

// KeyTypes is the type of a set whose keys have this many endpoints.
func (v IP) KeyTypes(endpoints int) []nftables.SetDatatype {
	return slices.Repeat([]nftables.SetDatatype{v.AddressType, nftables.TypeInetService}, endpoints)
}

// Key concatenates endpoints, each padded to whole registers.
func Key(endpoints ...netip.AddrPort) (key []byte) {
	for _, end := range endpoints {
		key = append(key, end.Addr().Unmap().AsSlice()...)
		key = append(binary.BigEndian.AppendUint16(key, end.Port()), 0, 0)
	}
	return key
}
