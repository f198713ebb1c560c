package netsock

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A socketType has the arguments of socket(2), and a description for findings.
type socketType struct {
	name                  string
	family, typ, protocol int
}

// An optionProbe tries an option on a new socket.
type optionProbe struct {
	label   string
	accepts func(fd int) (bool, error)
}

// An optionChecker tries each distinct value of an option once for each type of socket.
type optionChecker struct {
	*kind.Check
	tried map[triedOption]bool
}

type triedOption struct {
	socketType
	level, name int
	value       string
}

// CheckOptions reports socket options that this kernel lacks and that are not at their defaults.
func CheckOptions(c *kind.Check) {
	if c.Frozen { // the restore fails on an option that was set after preflight
		return
	}
	checker := optionChecker{c, make(map[triedOption]bool)}
	for i := range c.Image.Files {
		end := c.About(kind.FileSubject(i))
		checker.checkFile(&c.Image.Files[i])
		end()
	}
}

func (c optionChecker) checkFile(f *image.File) {
	family := map[bool]int{false: unix.AF_INET, true: unix.AF_INET6}
	switch {
	case f.TCP != nil && f.TCP.MPTCP:
		c.checkInet(socketType{"an MPTCP socket", family[f.TCP.IPv6], unix.SOCK_STREAM, unix.IPPROTO_MPTCP}, inet.TCP, f.TCP.Options)
	case f.TCP != nil:
		c.checkInet(socketType{"a TCP socket", family[f.TCP.IPv6], unix.SOCK_STREAM, unix.IPPROTO_TCP}, inet.TCP, f.TCP.Options, f.TCP.Own)
	case f.UDP != nil:
		c.checkInet(socketType{"a UDP socket", family[f.UDP.IPv6], unix.SOCK_DGRAM, unix.IPPROTO_UDP}, inet.UDP, f.UDP.Options)
	case f.Raw != nil && f.Raw.Ping:
		c.checkInet(socketType{"a ping socket", family[f.Raw.IPv6], unix.SOCK_DGRAM, f.Raw.Protocol}, inet.Raw, f.Raw.Options)
	case f.Raw != nil:
		c.checkInet(socketType{"a raw socket", family[f.Raw.IPv6], unix.SOCK_RAW, f.Raw.Protocol}, inet.Raw, f.Raw.Options)
	case f.Packet != nil:
		c.checkInet(socketType{"a packet socket", unix.AF_PACKET, f.Packet.Type, 0}, inet.Packet, f.Packet.Options)
	case f.Netlink != nil:
		c.checkLocal(socketType{"a netlink socket", unix.AF_NETLINK, f.Netlink.Type, f.Netlink.Protocol}, netlinkOptions, f.Netlink.Options, f.Generic)
	case f.Kind == image.FileSocket:
		s := &c.Image.Sockets[f.Socket]
		c.checkLocal(socketType{"a unix socket", unix.AF_UNIX, s.Type, 0}, afunix.UnixOptions, s.Options, f.Generic)
	}
}

func (c optionChecker) checkInet(t socketType, table *inet.Table, lists ...[]inet.Option) {
	for _, options := range lists {
		for _, o := range options {
			if c.isNew(t, o.Level, o.Name, o.Value) {
				c.try(t, optionProbe{table.Kind(o.Level, o.Name).Label, func(fd int) (bool, error) { return table.Accepts(fd, o) }})
			}
		}
	}
}

// checkLocal covers unix and netlink sockets.
func (c optionChecker) checkLocal(t socketType, known []afunix.OptionName, usual, generic []image.Option) {
	for i, o := range slices.Concat(usual, generic) {
		if !c.isNew(t, o.Level, o.Name, o.Value) {
			continue
		}
		c.try(t, optionProbe{afunix.OptionName{Level: o.Level, Name: o.Name}.String(), func(fd int) (bool, error) {
			if i < len(usual) {
				return !inet.Unknown(afunix.SetSocketOptions(fd, known, []image.Option{o})), nil
			}
			return !inet.Unknown(afunix.SetGenericOptions(fd, []image.Option{o})), nil
		}})
	}
}

func (c optionChecker) isNew(t socketType, level, name int, value []byte) bool {
	key := triedOption{t, level, name, string(value)}
	if c.tried[key] {
		return false
	}
	c.tried[key] = true
	return true
}

func (c optionChecker) try(t socketType, p optionProbe) {
	fd, err := unix.Socket(t.family, t.typ|unix.SOCK_CLOEXEC, t.protocol)
	if err != nil {
		if c.isNew(t, -1, 0, nil) && !errors.Is(err, unix.EACCES) { // RawSocket explains net.ipv4.ping_group_range
			c.Block(migrate.CodeDescriptor, "choose another host", "cannot create %s on the destination: %v", t.name, err)
		}
		return
	}
	defer unix.Close(fd)
	switch accepted, err := p.accepts(fd); {
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot test %s on the destination: %v", p.label, err)
	case !accepted:
		c.Unsupported(t.name, p.label)
	}
}
