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
		secret := k.Bytes("key")
		value := keyValue(netip.PrefixFrom(peer, int(k.Number("prefixlen"))), h.ipv6, secret[:min(len(secret), int(k.Number("keylen")))])
		value[keyFlags] |= byte(k.Number("flags"))
		copy(value[keyDevice:], k.Bytes("l3index"))
		if all, err = addNamed(all, unix.SOL_TCP, unix.TCP_MD5SIG_EXT, value); err != nil {
			return nil, err
		}
	}
	slices.Reverse(all) // the newest was first
	return all, nil
}

// keyValue is a struct tcp_md5sig, for a socket of AF_INET6 or AF_INET.
func keyValue(peers netip.Prefix, ipv6 bool, secret []byte) []byte {
	value := []byte{keyFlags: unix.TCP_MD5SIG_FLAG_PREFIX, keyPrefix: byte(peers.Bits()), keyBytes - 1: 0}
	if address := peers.Addr().As16(); ipv6 {
		binary.NativeEndian.PutUint16(value, unix.AF_INET6)
		copy(value[8:], address[:])
	} else {
		binary.NativeEndian.PutUint16(value, unix.AF_INET)
		copy(value[4:], peers.Addr().AsSlice())
	}
	binary.NativeEndian.PutUint16(value[keyLength:], uint16(copy(value[keySecret:], secret)))
	return value
}

// KeyFor is the option by which the segments of one peer, as the socket names it, are signed with a secret of 1 to 80 bytes.
func KeyFor(peer netip.Addr, secret []byte) Option {
	value := keyValue(netip.PrefixFrom(peer.Unmap(), peer.Unmap().BitLen()), peer.Is6(), secret)
	return Option{Level: unix.SOL_TCP, Name: unix.TCP_MD5SIG_EXT, Value: slices.Delete(value, keyDevice, keySecret)}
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
