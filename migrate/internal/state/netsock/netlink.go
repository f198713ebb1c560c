package netsock

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// NetlinkSocket handles a socket of netlink(7), of those protocols whose numbers mean the same on
// every host. What its program knows of the host's devices and routes is the source's.
var NetlinkSocket = kind.File{
	Check: func(c *kind.Check, f *image.File) {
		err := tryNetlink(c.Rights, f.Netlink)
		if errors.Is(err, unix.EADDRINUSE) {
			c.Block(migrate.CodeAddressTaken, "stop the process that uses it on the destination, or choose another host", "netlink port ID %d is in use on the destination", f.Netlink.Port)
		} else if err != nil {
			c.Block(migrate.CodeDescriptor, "choose another host", "cannot create a netlink socket on the destination: %v", err)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := makeNetlinkAs(r.Rights, f.Netlink)
		if err != nil {
			return 0, err
		}
		err = afunix.SetSocketOptions(fd, netlinkOptions, f.Netlink.Options)
		if err == nil && len(f.Netlink.Filter) > 0 {
			err = f.Netlink.Filter.Attach(fd)
		}
		if err == nil {
			err = errors.Join(afunix.SetGenericOptions(fd, f.Generic), kind.SetStatusFlags(fd, f.Flags))
		}
		if err != nil {
			return 0, errors.Join(err, unix.Close(fd))
		}
		return fd, nil
	},
}

// netlinkProtocols are those that can move: families of NETLINK_GENERIC have other numbers
// elsewhere, others are about the state of one host.
var netlinkProtocols = map[int]string{
	unix.NETLINK_ROUTE: "routes", unix.NETLINK_KOBJECT_UEVENT: "device events", unix.NETLINK_SOCK_DIAG: "sockets",
}

// netlinkOptions are those that hold a value, and that older kernels may not have.
var netlinkOptions = []afunix.OptionName{
	{Level: unix.SOL_SOCKET, Name: unix.SO_SNDBUF},
	{Level: unix.SOL_SOCKET, Name: unix.SO_RCVBUF},
	{Level: unix.SOL_SOCKET, Name: unix.SO_RCVLOWAT},
	{Level: unix.SOL_SOCKET, Name: unix.SO_PASSCRED},
	{Level: unix.SOL_SOCKET, Name: unix.SO_RCVTIMEO_NEW},
	{Level: unix.SOL_SOCKET, Name: unix.SO_SNDTIMEO_NEW},
	{Level: unix.SOL_SOCKET, Name: unix.SO_PRIORITY},
	{Level: unix.SOL_SOCKET, Name: unix.SO_MARK},
	{Level: unix.SOL_SOCKET, Name: unix.SO_RXQ_OVFL},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_PKTINFO},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_BROADCAST_ERROR},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_NO_ENOBUFS},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_LISTEN_ALL_NSID},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_CAP_ACK},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_EXT_ACK},
	{Level: unix.SOL_NETLINK, Name: unix.NETLINK_GET_STRICT_CHK},
}

// dumpNetlink reads one, by fd, a descriptor of ours.
func dumpNetlink(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int, refuse func(what, hint string)) error {
	protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	if err != nil {
		return err
	}
	if elsewhere, err := isElsewhere(d.TreeDump, fd, "a netlink socket", refuse); elsewhere || err != nil {
		return err
	}
	if netlinkProtocols[protocol] == "" {
		refuse(fmt.Sprintf("a netlink socket of protocol %d", protocol), "make the program close it before the migration")
		return nil
	}
	n := &image.Netlink{Protocol: protocol}
	if n.Type, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); err != nil {
		return err
	}
	if err := readNetlinkAddresses(n, fd); err != nil {
		return err
	}
	if n.Options, err = afunix.ReadSocketOptions(fd, netlinkOptions); err != nil {
		return err
	}
	if f.Generic, err = afunix.ReadGenericOptions(fd, unix.AF_NETLINK, n.Type, n.Options); err != nil {
		return err
	}
	n.Filter, err = inet.ReadFilter(fd, "a netlink socket")
	switch {
	case errors.Is(err, inet.ErrUnsupported):
		refuse(err.Error(), "make the program detach the filter")
		return nil
	case err != nil:
		return err
	}
	if !d.Inspect {
		ready, err := inet.Ready(fd, unix.POLLIN) // takes nothing, not even an error
		if err != nil {
			return fmt.Errorf("polling for messages: %w", err)
		}
		if ready&(unix.POLLIN|unix.POLLERR) != 0 {
			return fmt.Errorf("%w: process %d has unread netlink messages on descriptor %d", kind.ErrTryAgain, d.Proc.PID, o.FD)
		}
	}
	f.Kind, f.Netlink = image.FileNetlink, n
	d.Warn(migrate.CodeRecreated, "make the program reload this information after the migration", "%v is a netlink socket for %s: information already read from it describes the source host", o, netlinkProtocols[protocol])
	return nil
}

// readNetlinkAddresses reads its port, the groups that it is in, and who it sends to.
func readNetlinkAddresses(n *image.Netlink, fd int) error {
	local, err := unix.Getsockname(fd)
	if err != nil {
		return err
	}
	remote, err := unix.Getpeername(fd)
	if err != nil {
		return err
	}
	from, ok := local.(*unix.SockaddrNetlink)
	to, too := remote.(*unix.SockaddrNetlink)
	if !ok || !too {
		return fmt.Errorf("unexpected address types %T and %T", local, remote)
	}
	n.Port, n.ToPort, n.ToGroups = from.Pid, to.Pid, to.Groups
	const most = 128 // bytes: groups are few
	set, err := inet.Get(fd, unix.SOL_NETLINK, unix.NETLINK_LIST_MEMBERSHIPS, most)
	if err != nil {
		return fmt.Errorf("reading multicast groups: %w", err)
	}
	for i := 0; i+4 <= len(set); i += 4 {
		word := binary.NativeEndian.Uint32(set[i:])
		for bit := range 32 {
			if word&(1<<bit) != 0 {
				n.Groups = append(n.Groups, i*8+bit+1)
			}
		}
	}
	return nil
}

// makeNetlink makes one, but for its options.
func makeNetlink(n *image.Netlink) (fd int, err error) {
	if fd, err = unix.Socket(unix.AF_NETLINK, n.Type|unix.SOCK_CLOEXEC, n.Protocol); err != nil {
		return -1, err
	}
	if n.Port != 0 {
		err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Pid: n.Port})
	}
	for _, group := range n.Groups {
		if err == nil {
			err = unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, group)
		}
	}
	if err == nil && (n.ToPort != 0 || n.ToGroups != 0) {
		err = unix.Connect(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Pid: n.ToPort, Groups: n.ToGroups})
	}
	if err != nil {
		return -1, errors.Join(fmt.Errorf("creating a netlink socket with port ID %d: %w", n.Port, err), unix.Close(fd))
	}
	return fd, nil
}

// makeNetlinkAs does that as the user of a limit: the kernel does for a socket of root's what any setuid program is tricked into writing
// to it (netlink_ns_capable, net/netlink/af_netlink.c).
func makeNetlinkAs(limit *rights.Limit, n *image.Netlink) (fd int, err error) {
	err = limit.Do(func() error {
		fd, err = makeNetlink(n)
		return err
	})
	return fd, err
}

// tryNetlink makes one for a moment.
func tryNetlink(limit *rights.Limit, n *image.Netlink) error {
	fd, err := makeNetlinkAs(limit, n)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
