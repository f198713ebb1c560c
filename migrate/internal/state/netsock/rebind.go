package netsock

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A program can clear the option that allowed its bind(2). Such a socket gets the option back while it is restored.

// foreignAddresses caches whether the source lacks an address.
var foreignAddresses = kind.PerImage(func() *map[netip.Addr]bool { return &map[netip.Addr]bool{} })

// noteFreebind marks an unconnected socket at an address that it could not be bound to with its present options.
func noteFreebind(d *kind.TreeDump, f *image.File) {
	var options []inet.Option
	switch {
	case f.TCP != nil && !hasConnection(f.TCP):
		options = f.TCP.Options
	case f.UDP != nil && !f.UDP.Remote.IsValid():
		options = f.UDP.Options
	case f.Raw != nil && !f.Raw.Remote.IsValid():
		options = f.Raw.Options
	default:
		return
	}
	a := LocalOf(f).Addr().Unmap()
	free := inet.IsSet(options, unix.SOL_IP, unix.IP_FREEBIND) || inet.IsSet(options, unix.SOL_IP, unix.IP_TRANSPARENT) ||
		inet.IsSet(options, unix.SOL_IPV6, unix.IPV6_FREEBIND) || inet.IsSet(options, unix.SOL_IPV6, unix.IPV6_TRANSPARENT)
	if free || !a.IsGlobalUnicast() || isAlong(d, a) || boundTo(options) != "" {
		return
	}
	known := *foreignAddresses(d)
	if _, ok := known[a]; !ok {
		known[a] = errors.Is(tryBind(a), unix.EADDRNOTAVAIL)
	}
	f.Freebind = known[a]
}

func tryBind(a netip.Addr) error {
	fd, err := inet.Open(unix.SOCK_DGRAM, inet.Identity{IPv6: a.Is6(), UID: uint32(unix.Geteuid()), GID: uint32(unix.Getegid())})
	if err != nil {
		return err
	}
	return errors.Join(inet.Bind(fd, netip.AddrPortFrom(a, 0), a.Is6(), false), unix.Close(fd))
}

// bindsFreely reports a socket that is bound whether or not this host has its address.
func bindsFreely(m *image.Image, f *image.File) bool {
	return f.Freebind || comesAlong(m, f) || m.TunDeviceAt(LocalOf(f).Addr()) != nil
}

// A portUser is a listener or a bound UDP socket.
type portUser struct {
	file    *image.File
	options []inet.Option
}

func (u portUser) has(name int) bool { return inet.IsSet(u.options, unix.SOL_SOCKET, name) }

// covers reports whether u receives what is sent to the address of other.
func (u portUser) covers(other portUser) bool {
	a, b := LocalOf(u.file).Addr().Unmap(), LocalOf(other.file).Addr().Unmap()
	return a == b || a.IsUnspecified() && (a.Is6() == b.Is6() || a.Is6() && !inet.OnlyIPv6(u.options))
}

// conflict returns the option that two sockets of one port need in order to be bound again, or 0.
func (u portUser) conflict(other portUser) int {
	udp, devices := u.file.UDP != nil, []string{boundTo(u.options), boundTo(other.options)}
	switch {
	case !u.covers(other) && !other.covers(u), devices[0] != devices[1] && !slices.Contains(devices, ""):
		return 0
	case u.has(unix.SO_REUSEPORT) && other.has(unix.SO_REUSEPORT), udp && u.has(unix.SO_REUSEADDR) && other.has(unix.SO_REUSEADDR):
		return 0
	case udp && (u.has(unix.SO_REUSEADDR) || other.has(unix.SO_REUSEADDR) || u.file.UDP.UID != other.file.UDP.UID):
		return unix.SO_REUSEADDR
	}
	return unix.SO_REUSEPORT
}

// clearedOptions returns the SOL_SOCKET options that sockets of an image no longer have, but need for sharing their ports.
func clearedOptions(m *image.Image) map[*image.File][]int {
	type port struct {
		number uint16
		udp    bool
	}
	cleared, users := make(map[*image.File][]int), make(map[port][]portUser)
	need := func(u portUser, name int) {
		if name != 0 && !u.has(name) && !slices.Contains(cleared[u.file], name) {
			cleared[u.file] = append(cleared[u.file], name)
		}
	}
	for i := range m.Files {
		u := portUser{file: &m.Files[i]}
		switch f := u.file; {
		case f.UDP != nil && f.UDP.Local.Port() != 0:
			u.options = f.UDP.Options
		case f.TCP != nil && f.TCP.State == tcprepair.Listen:
			u.options = f.TCP.Options
		default:
			continue
		}
		if inet.Value(u.options, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF) != nil {
			need(u, unix.SO_REUSEPORT)
		}
		at := port{LocalOf(u.file).Port(), u.file.UDP != nil}
		for _, other := range users[at] {
			name := u.conflict(other)
			need(u, name)
			need(other, name)
		}
		users[at] = append(users[at], u)
	}
	return cleared
}

// withOptions returns a copy of a socket in which some SOL_SOCKET options are set.
func withOptions(f *image.File, names []int) *image.File {
	if len(names) == 0 {
		return f
	}
	set := func(options []inet.Option) []inet.Option {
		options = slices.Clone(options)
		for i, o := range options {
			if o.Level == unix.SOL_SOCKET && slices.Contains(names, o.Name) {
				options[i].Value = binary.NativeEndian.AppendUint32(nil, 1)
			}
		}
		return options
	}
	copied := *f
	if f.UDP != nil {
		copied.UDP = new(*f.UDP)
		copied.UDP.Options = set(f.UDP.Options)
	} else {
		copied.TCP = new(*f.TCP)
		copied.TCP.Options = set(f.TCP.Options)
	}
	return &copied
}

// clearOptions clears them again when all sockets of their ports are bound.
func clearOptions(cleared map[*image.File][]int, fds map[*image.File]int) error {
	for f, names := range cleared {
		for _, name := range names {
			if err := unix.SetsockoptInt(fds[f], unix.SOL_SOCKET, name, 0); err != nil {
				return fmt.Errorf("clearing option %d of the socket at %v: %w", name, LocalOf(f), err)
			}
		}
	}
	return nil
}
