package podnet

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// TCP flags (RFC 9293, section 3.1).
const flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10

// Parts of rules.
var (
	source, destination = firewall.IPv4.Source(), firewall.IPv4.Destination()

	isTCP, isUDP = firewall.IPv4.Protocol(unix.IPPROTO_TCP), firewall.IPv4.Protocol(unix.IPPROTO_UDP)
	isSYN        = hasFlags(flagSYN|flagACK, flagSYN)
	isSYNACK     = hasFlags(flagSYN|flagACK, flagSYN|flagACK)
	// isRefusal matches the answer to a SYN for a closed port: a reset with the sequence number 0.
	isRefusal = slices.Concat(hasFlags(flagRST, flagRST), firewall.Rule{firewall.Load(firewall.Transport(4, 4)), &expr.Cmp{Register: 1, Data: make([]byte, 4)}})
	// isForOtherHost matches an outgoing packet that is neither local nor multicast.
	isForOtherHost = firewall.Rule{
		&expr.Meta{Key: expr.MetaKeyOIFTYPE, Register: 1}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_LOOPBACK)},
		firewall.Load(destination[0]), &expr.Cmp{Op: expr.CmpOpLt, Register: 1, Data: []byte{224, 0, 0, 0}},
	}
	// isForged matches a frame that does not have the device's MAC address.
	isForged = firewall.Rule{&expr.Meta{Key: expr.MetaKeyPKTTYPE, Register: 1}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{unix.PACKET_HOST}}}
)

func hasFlags(mask, value byte) firewall.Rule {
	const flagsAt = 13
	return slices.Concat(isTCP, masked(firewall.Load(firewall.Transport(flagsAt, 1)), []byte{mask}, expr.CmpOpEq, []byte{value}))
}

// masked compares some bits of a value that an expression loads into register 1.
func masked(load expr.Any, mask []byte, op expr.CmpOp, value []byte) firewall.Rule {
	return firewall.Rule{
		load,
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(mask)), Mask: mask, Xor: make([]byte, len(mask))},
		&expr.Cmp{Op: op, Register: 1, Data: value},
	}
}

// tracked is masked for a property of the packet's conntrack entry.
func tracked(key expr.CtKey, mask uint32, op expr.CmpOp, value uint32) firewall.Rule {
	return masked(&expr.Ct{Key: key, Register: 1}, binary.NativeEndian.AppendUint32(nil, mask), op, binary.NativeEndian.AppendUint32(nil, value))
}

// rewrite matches an address in the IP header, replaces it and updates the checksums.
func rewrite(field firewall.Field, from, to netip.Addr) firewall.Rule {
	const checksumAt = 10
	write := field
	write.OperationType, write.SourceRegister = expr.PayloadWrite, 1
	write.CsumType, write.CsumOffset, write.CsumFlags = expr.CsumTypeInet, checksumAt, unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR
	return firewall.Rule{firewall.Load(field), &expr.Cmp{Register: 1, Data: from.AsSlice()}, &expr.Immediate{Register: 1, Data: to.AsSlice()}, &write}
}

func setMark(mark uint32) firewall.Rule {
	return firewall.Rule{&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, mark)}, &expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true}}
}
