package netsock

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// networkState caches facts about the source's network.
type networkState struct {
	network uint64 // the cookie of our network namespace; 0: not asked yet
	unowned bool   // sockets at addresses that go along seem to be on their way in the tree, as nobody has them open
}

var sourceNetwork = kind.PerMigration(kind.Zero[networkState])

// optionCache shares socket options among the sockets of an image.
type optionCache struct {
	settings tcprepair.Settings
	known    map[*inet.Option]bool // option lists, by first element: whether getsockopt confirms them
}

var optionsOf = kind.PerImage(func() *optionCache {
	return &optionCache{settings: make(tcprepair.Settings), known: make(map[*inet.Option]bool)}
})

// networkRestore holds sockets that are created in bulk.
type networkRestore struct {
	restorer *tcprepair.Restorer
	prepared []preparedConnection // adopted sockets that are not connected yet
	premade  map[*image.File]int  // sockets that nobody has asked for yet; nil: not made
}

var restoredNetwork = kind.PerRestore(kind.Zero[networkRestore])

// Release implements [kind.Releaser].
func (s *networkRestore) Release() (fds []int) {
	return kind.Drain(s.premade)
}

// AnySocket dumps sockets of all families, so that each is duplicated only once. Only
// unix sockets keep this kind in the image.
var AnySocket = kind.File{Dump: dumpSocket, Check: afunix.UnixSocket.Check, Open: afunix.UnixSocket.Open}

// dumpSocket reads a socket of any kind. Those that cannot move are blockers, each with its
// name.
func dumpSocket(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	refuse := func(what, hint string) {
		// Errors from tcprepair end with the verdict, which this message already gives.
		what = strings.TrimSuffix(what, " "+inet.ErrUnsupported.Error())
		d.Block(migrate.CodeDescriptor, hint, "cannot migrate %v (%s): it is %s", o, o.Link, what)
		f.Kind, f.Path = image.FileDevice, "/dev/null" // so that reading can go on
	}
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return fmt.Errorf("reading its address family: %w", err)
	}
	kind, err := inetKindOf(fd, family)
	switch {
	case err != nil:
		return err
	case kind.isTCP(), kind.isUDP(), kind.isRaw(), family == unix.AF_PACKET:
		return dumpNetworkSocket(d, o, f, fd, kind, refuse)
	case family == unix.AF_NETLINK:
		return dumpNetlink(d, o, f, fd, refuse)
	case family != unix.AF_UNIX:
		refuse(familyName(family, kind.protocol), "make the program close it before the migration: this socket type is not supported")
		return nil
	}
	return afunix.DumpUnix(d, o, f, fd, refuse)
}

// dumpNetworkSocket reads one of TCP, UDP, a raw, ping or packet socket, and what the kernel does not tell of it.
func dumpNetworkSocket(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int, kind inetKind, refuse func(what, hint string)) error {
	hidden, err := d.Readers.Hidden.Read(fd)
	switch {
	case errors.Is(err, inet.ErrUnsupported):
		refuse(err.Error(), "make the program close it before the migration")
		return nil
	case err != nil:
		return fmt.Errorf("reading socket options from kernel memory: %w", err)
	case kind.isTCP():
		err = dumpTCP(d, o, f, fd, refuse)
	case kind.isUDP():
		err = dumpUDP(d, f, fd, refuse)
	case kind.isRaw():
		err = dumpRaw(d, f, fd, refuse)
	default:
		err = dumpPacket(d, f, fd, refuse)
	}
	// They come first, as they cannot be set any more when some others are.
	switch {
	case f.TCP != nil:
		f.TCP.Options = append(hidden, f.TCP.Options...)
		if becomes, exact := f.TCP.Failure(); !exact {
			d.Warn(migrate.CodeDegraded, "no action needed", "%v has a pending error that cannot be reproduced on the destination; it becomes %s", o, unix.ErrnoName(becomes))
		}
	case f.UDP != nil:
		f.UDP.Options = append(hidden, f.UDP.Options...)
		s := f.UDP
		d.AtLast(func() error { // when the tree's TUN devices are known
			letChoose(d.TreeDump, o, s)
			return nil
		})
	case f.Raw != nil:
		f.Raw.Options = append(hidden, f.Raw.Options...)
	case f.Packet != nil:
		f.Packet.Options = append(hidden, f.Packet.Options...)
	}
	noteFreebind(d.TreeDump, f)
	return err
}

// RestoreTCP creates all listeners and connections of an image, once.
func RestoreTCP(r *kind.TreeRestore) (err error) {
	if restoredNetwork(r).premade != nil || !slices.ContainsFunc(r.Image.Files, func(f image.File) bool { return f.TCP != nil || f.UDP != nil }) {
		return nil
	}
	if restoredNetwork(r).restorer, err = tcprepair.NewRestorer(); err != nil {
		return err
	}
	restoredNetwork(r).premade = make(map[*image.File]int)
	if err := restoreListeners(r); err != nil {
		return err
	}
	return restoreConnections(r)
}

// openSocket makes one of TCP or UDP. With the first, those are made that are not made one by one.
func openSocket(r *kind.TreeRestore, f *image.File) (fd int, err error) {
	if err := RestoreTCP(r); err != nil {
		return 0, err
	}
	if isEarly(f) {
		return PrestagedConnections(r.Prestaged).made[f.Early-1].fd, nil
	}
	if fd, ok := restoredNetwork(r).premade[f]; ok {
		delete(restoredNetwork(r).premade, f)
		return fd, nil
	}
	return restoreSocket(r, f)
}

// restoreListeners makes them, and first the sockets that a program chooses among, in the order that gives them their numbers again.
func restoreListeners(r *kind.TreeRestore) error {
	var all []*image.File
	for _, s := range steeredOf(r.Image) {
		all = append(all, s.File)
	}
	cleared := clearedOptions(r.Image)
	for i := range r.Image.Files {
		if f := &r.Image.Files[i]; (f.TCP != nil && f.TCP.State == tcprepair.Listen || f.UDP != nil && len(cleared) > 0) && !slices.Contains(all, f) {
			all = append(all, f)
		}
	}
	for _, f := range all {
		fd, err := restoreSocket(r, withOptions(f, cleared[f]))
		if err != nil {
			return err
		}
		restoredNetwork(r).premade[f] = fd
	}
	return clearOptions(cleared, restoredNetwork(r).premade)
}

func restoreSocket(r *kind.TreeRestore, f *image.File) (int, error) {
	if fd, ok := provided(r.Provided, f); ok {
		return adopt(fd, f)
	}
	if f.UDP != nil {
		fd, err := udp.Restore(f.UDP, bindsFreely(r.Image, f))
		return kind.Flagged(f, fd, err)
	}
	// One that comes home is still passed on from here, its own segments too. One at a loopback address waits for its other end.
	fd, err := restoredNetwork(r).restorer.Restore(f.TCP, bindsFreely(r.Image, f) || stays(r.Image, f))
	return kind.Flagged(f, fd, err)
}

func familyName(family, protocol int) string {
	protocols := map[int]string{
		unix.IPPROTO_SCTP: "an SCTP socket", unix.IPPROTO_DCCP: "a DCCP socket", unix.IPPROTO_UDPLITE: "a UDP-Lite socket",
	}
	if name, ok := protocols[protocol]; ok {
		return name
	}
	names := map[int]string{
		unix.AF_INET: "an IPv4 socket", unix.AF_INET6: "an IPv6 socket",
		unix.AF_VSOCK: "a vsock socket", unix.AF_ALG: "a crypto API socket",
		unix.AF_XDP: "an XDP socket", unix.AF_CAN: "a CAN socket", unix.AF_KEY: "a key management socket", unix.AF_TIPC: "a TIPC socket",
		unix.AF_BLUETOOTH: "a Bluetooth socket", unix.AF_RDS: "an RDS socket", unix.AF_SMC: "an SMC socket",
	}
	if name, ok := names[family]; ok {
		return name
	}
	return fmt.Sprintf("a socket of family %d", family)
}
