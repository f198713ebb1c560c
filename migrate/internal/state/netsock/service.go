package netsock

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
)

// AddressesAlong returns which of the host's service addresses go along with the
// tree: those that a socket of it is bound to, and those that were asked for. What
// is asked for and not there is a blocker; who listens on all addresses is warned
// of those that stay.
func AddressesAlong(d *kind.TreeDump, m *image.Image, service []netip.Prefix, o migrate.Options) (along []netip.Prefix) {
	asked := o.WithAddresses
	for _, a := range asked {
		if !IsAmong(service, a) {
			d.Block(migrate.CodeAddressMissing, "list the service addresses with migratectl address ls", "%v is not a service address of the source host", a)
		}
	}
	perAddress := perAddressListeners(m)
	for _, p := range service {
		bound := slices.ContainsFunc(m.Files, func(f image.File) bool { return LocalOf(&f).Addr().Unmap() == p.Addr() && !perAddress(&f) }) ||
			slices.ContainsFunc(m.Tracked, func(t image.Tracked) bool { return t.WireLocal.Addr() == p.Addr() })
		if bound || slices.Contains(asked, p.Addr()) {
			along = append(along, p)
			if o.Unprivileged() && !slices.Contains(asked, p.Addr()) { // anybody can bind a socket to it
				d.Block(migrate.CodeNotAllowed, "ask an operator who is not restricted to specific users to name the address with --with-address", "a user-restricted migration cannot move service address %v implicitly", p.Addr())
			}
			continue
		}
		for i := range m.Files {
			idle := perAddress(&m.Files[i]) && LocalOf(&m.Files[i]).Addr().Unmap() == p.Addr()
			if m.Files[i].Freebind = m.Files[i].Freebind || idle; idle || takes(&m.Files[i], p.Addr()) {
				d.Warn(migrate.CodeAddressStays, fmt.Sprintf("if clients reach this process at that address, add --with-address %v", p.Addr()),
					"the process has a wildcard socket on port %d, but service address %v is not migrated", LocalOf(&m.Files[i]).Port(), p.Addr())
			}
		}
	}
	return along
}

// IsAmong reports an address, also in IPv6 notation, that is one of these service addresses.
func IsAmong(service []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(service, func(p netip.Prefix) bool { return p.Addr() == a.Unmap() })
}

// takes reports a socket for all addresses that takes what comes to this one.
func takes(f *image.File, a netip.Addr) bool {
	local := LocalOf(f).Addr().Unmap()
	if !local.IsValid() || !local.IsUnspecified() {
		return false
	}
	var options []inet.Option
	switch {
	case f.UDP != nil && !f.UDP.Remote.IsValid():
		options = f.UDP.Options
	case f.TCP != nil && f.TCP.State == tcprepair.Listen:
		options = f.TCP.Options
	default:
		return false
	}
	return local.Is6() == a.Is6() || local.Is6() && !inet.OnlyIPv6(options)
}

// CheckAddressesAlong looks for sockets of other processes that are bound to, or
// connected from, addresses that go along with the tree: they would lose them.
func CheckAddressesAlong(d *kind.TreeDump, along []netip.Prefix, pids []int) error {
	if len(along) == 0 {
		return nil
	}
	foreign, err := outsideSockets(d, along, pids)
	queuesKnown := d.Open != nil && !d.Inspect
	passing := len(foreign) > 0 && !queuesKnown && Passes(pids)
	for _, s := range foreign {
		if s.owner == "" && passing {
			sourceNetwork(d).unowned = true // it may be: the freeze tells
			continue
		}
		hint := "stop the other process, or give it its own service address"
		if len(pids) > 0 && !d.Namespace.Private() && d.Image != nil && len(d.Image.Processes) > 0 {
			hint = d.WithHint(s.pid) + hint
		}
		d.Block(migrate.CodeAddressInUse, kind.HintOther(s.pid, hint), "%s", fmt.Sprintf(s.what, cmp.Or(s.owner, "another process")))
	}
	return err
}

// CheckPassed looks at the sockets that DumpQueues has found on their way as at those that the tree has open.
func CheckPassed(d *kind.TreeDump, along []netip.Prefix, pids []int) error {
	var err error
	if sourceNetwork(d).unowned {
		err = CheckAddressesAlong(d, along, pids)
	}
	if err == nil && kind.HasPassed(d.Image) {
		err = CheckStaying(d)
	}
	return err
}

// Passes reports processes that have descriptors on their way in their unix sockets.
func Passes(pids []int) bool {
	for _, pid := range pids {
		proc := procfs.Process{PID: pid}
		links, _ := proc.FDLinks() // who has exited has none
		for _, l := range links {
			if !l.IsUnixSocket() {
				continue
			}
			info, err := proc.FDInfo(l.FD)
			if passed, ok := info.Value("scm_fds"); err == nil && ok && passed != "0" {
				return true
			}
		}
	}
	return false
}

// foreignSockets are those at addresses that go along which processes do not have, by
// their inodes: what there is to say of each, with a place for who has it.
func foreignSockets(along []netip.Prefix, pids []int) (map[uint32]string, error) {
	own, err := socketsOf(pids)
	if err != nil {
		return nil, err
	}
	foreign := make(map[uint32]string)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		for protocol, list := range map[string]func(uint8) ([]*netlink.Socket, error){"TCP": netlink.SocketDiagTCP, "UDP": netlink.SocketDiagUDP} {
			sockets, err := list(family)
			if err != nil {
				return nil, fmt.Errorf("listing %s sockets: %w", protocol, err)
			}
			for _, s := range withoutPerAddress(sockets) {
				// Without an inode it belongs to nobody any more, or yet.
				at := endpointOf(s.ID.Source, s.ID.SourcePort)
				if s.INode == 0 || own[s.INode] || !IsAmong(along, at.Addr()) {
					continue
				}
				foreign[s.INode] = fmt.Sprintf("service address %v would be migrated, but %%s has a %s socket at %v", at.Addr(), protocol, at)
			}
		}
	}
	listed, err := raw.List()
	if err != nil {
		return nil, fmt.Errorf("listing raw sockets: %w", err)
	}
	for _, l := range listed {
		if inode := uint32(l.Inode); inode != 0 && !own[inode] && IsAmong(along, l.Local) {
			foreign[inode] = fmt.Sprintf("service address %v would be migrated, but %%s has a raw or ping socket bound to it", l.Local)
		}
	}
	if len(foreign) == 0 {
		return nil, nil
	}
	if own, err = socketsOf(pids); err != nil { // opened meanwhile
		return nil, err
	}
	maps.DeleteFunc(foreign, func(inode uint32, _ string) bool { return own[inode] })
	return foreign, nil
}

// socketsOf are the inodes of the sockets that processes have.
func socketsOf(pids []int) (map[uint32]bool, error) {
	all := make(map[uint32]bool)
	for _, pid := range pids {
		links, err := procfs.Process{PID: pid}.FDLinks()
		if err != nil && !kind.IsGone(err) {
			return nil, err
		}
		for _, l := range links {
			var inode uint32
			if n, _ := fmt.Sscanf(l.Target, "socket:[%d]", &inode); n == 1 {
				all[inode] = true
			}
		}
	}
	return all, nil
}
