package inettest

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

// Sign gives a socket of TCP a key for some peers (TCP-MD5).
func Sign(fd int, peers netip.Prefix, secret string) error {
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return err
	}
	key := unix.TCPMD5Sig{Flags: unix.TCP_MD5SIG_FLAG_PREFIX, Prefixlen: uint8(peers.Bits()), Keylen: uint16(len(secret))}
	copy(key.Key[:], secret)
	key.Addr.Family = uint16(family)
	if address := peers.Addr().As16(); family == unix.AF_INET6 {
		copy(key.Addr.Data[6:], address[:]) // behind port and flow
	} else {
		copy(key.Addr.Data[2:], address[12:])
	}
	return unix.SetsockoptTCPMD5Sig(fd, unix.SOL_TCP, unix.TCP_MD5SIG_EXT, &key)
}
