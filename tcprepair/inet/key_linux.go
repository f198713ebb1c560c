package inet

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Where the parts of a struct tcp_md5sig are (include/uapi/linux/tcp.h). The peer's address is first.
const (
	keyFlags  = 128
	keyPrefix = 129
	keyLength = 130
	keyDevice = 132
	keySecret = 136
	keyBytes  = keySecret + unix.TCP_MD5SIG_MAXKEYLEN
)

// readKeys reads those that segments are signed with (TCP-MD5, RFC 2385).
func readKeys(h hidden) (all []Option, err error) {
	for k := range h.Follow(h.member, "tcp_md5sig_info").List("head.first", "tcp_md5sig_key", "node.next") {
		var address [16]byte
		copy(address[:], k.Bytes("addr"))
		peer := netip.AddrFrom16(address)
		if k.Number("family") == unix.AF_INET {
			peer = netip.AddrFrom4([4]byte(address[:]))
		}
		value := make([]byte, keyBytes)
		if address = peer.As16(); h.ipv6 {
			binary.NativeEndian.PutUint16(value, unix.AF_INET6)
			copy(value[8:], address[:])
		} else {
			binary.NativeEndian.PutUint16(value, unix.AF_INET)
			copy(value[4:], peer.AsSlice())
		}
		length := min(k.Number("keylen"), unix.TCP_MD5SIG_MAXKEYLEN)
		value[keyFlags], value[keyPrefix] = byte(k.Number("flags"))|unix.TCP_MD5SIG_FLAG_PREFIX, byte(k.Number("prefixlen"))
		binary.NativeEndian.PutUint16(value[keyLength:], uint16(length))
		copy(value[keyDevice:], k.Bytes("l3index"))
		copy(value[keySecret:][:length], k.Bytes("key"))
		if all, err = addNamed(all, unix.SOL_TCP, unix.TCP_MD5SIG_EXT, value); err != nil {
			return nil, err
		}
	}
	slices.Reverse(all) // the newest was first
	return all, nil
}

// Key finds among the options of a socket the one by which the segments of a peer are signed, and its secret: that of the
// longest prefix (__tcp_md5_do_lookup, net/ipv4/tcp_ipv4.c). Both are empty if they are not signed.
func Key(all []Option, peer netip.Addr) (option []Option, secret []byte) {
	longest := -1
	for _, o := range all {
		if !o.is(unix.SOL_TCP, unix.TCP_MD5SIG_EXT) || len(o.Value) < keyBytes-deviceBytes {
			continue
		}
		peers := netip.PrefixFrom(ParseSockaddr(o.Value).Addr(), int(o.Value[keyPrefix]))
		if peers.Contains(peer.Unmap().WithZone("")) && peers.Bits() > longest {
			length := min(binary.NativeEndian.Uint16(o.Value[keyLength:]), unix.TCP_MD5SIG_MAXKEYLEN)
			option, secret, longest = []Option{o}, o.Value[keySecret-deviceBytes:][:length], peers.Bits()
		}
	}
	return option, secret
}
