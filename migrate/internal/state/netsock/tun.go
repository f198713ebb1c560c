package netsock

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/network/tuntap"
)

// MatchTun matches descriptors of /dev/net/tun.
func MatchTun(o *kind.OpenFile) bool { return o.HasType(unix.S_IFCHR) && o.Stat.Rdev == tuntap.Rdev }

// TunFile handles a queue of a TUN or TAP device. Packets that the program has not read are lost.
var TunFile = kind.File{
	Dump: dumpTunQueue,
	Check: func(c *kind.Check, _ *image.File) {
		if fd, err := tuntap.Open(); err != nil {
			c.Block(migrate.CodeFileMissing, "load the module on the destination (modprobe tun), or choose another host", "the destination cannot create TUN or TAP devices: %v", err)
		} else {
			unix.Close(fd)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		made := restoredQueues(r).fds
		fd, ok := made[f]
		if !ok {
			return -1, errors.New("its device is not in the image")
		}
		delete(made, f)
		return kind.Flagged(f, fd, nil)
	},
}

// TunDevices handles the devices with their addresses and routes. They are created before the sockets that may be bound to them.
var TunDevices = kind.Tree{Dump: checkTunUsers, Check: checkTunDevices, Restore: restoreTunDevices}

// tunQueues is the number of queues of each device in the image, inside the tree or not.
var tunQueues = kind.PerImage(func() *map[string]int { return &map[string]int{} })

func dumpTunQueue(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	q, flags, err := tuntap.ReadQueue(fd)
	if err == nil && o.In != nil { // the devices have been checked by now
		d.BlockAlone(o)
	} else if err == nil && q.Device != "" && d.Image.TunDevice(q.Device) == nil {
		var device image.TunDevice
		if device, (*tunQueues(d))[q.Device], err = tuntap.Read(fd, q.Device, flags); err == nil {
			d.Image.TunDevices = append(d.Image.TunDevices, device)
			warnTun(d.TreeDump, o, &device)
		}
	}
	if errors.Is(err, errors.ErrUnsupported) {
		d.Block(migrate.CodeDescriptor, "remove that setting, or make the program close the device", "%v is interface %s, which %v", o, q.Device, err)
		f.Kind, f.Path = image.FileDevice, os.DevNull // so that reading can go on
		return nil
	}
	f.Tun = &q
	return err
}

// redirectsAll reports a route that takes over from the host's default route.
func redirectsAll(r image.TunRoute) bool { return r.Table == unix.RT_TABLE_MAIN && r.To.Bits() <= 1 }

func warnTun(d *kind.TreeDump, o *kind.OpenFile, device *image.TunDevice) {
	d.Warn(migrate.CodeDegraded, "if the interface needs firewall or routing rules, sysctls, static neighbours, a qdisc or eBPF programs, set them up on the destination",
		"%v is interface %s: its addresses and routes migrate, but unread packets are lost", o, device.Name)
	if device.Persistent {
		d.Warn(migrate.CodeDegraded, fmt.Sprintf("if its addresses must be unique, run ip link delete %s on the source afterwards", device.Name),
			"interface %s is persistent, and also stays on the source", device.Name)
	}
	if at := slices.IndexFunc(device.Routes, redirectsAll); at >= 0 {
		d.BlockUnless(d.Consent, migrate.CodeNetworkPath, "add routes on the destination that keep the tunnel's peer and the cluster outside the tunnel",
			"interface %s has a route to %v, which would also redirect the destination's own traffic", device.Name, device.Routes[at].To)
	}
}

// checkTunUsers reports processes outside the tree that would lose a device.
func checkTunUsers(d *kind.TreeDump) error {
	for i := range d.Image.TunDevices {
		device := &d.Image.TunDevices[i]
		ours := kind.HeldFiles(d.Image, func(f *image.File) bool { return f.Tun != nil && f.Tun.Device == device.Name })
		if all := (*tunQueues(d))[device.Name]; all > len(ours) {
			d.Block(migrate.CodeOutsideEnd, "stop the other process, or migrate a tree that contains both", "%d of the %d queues of interface %s belong to a process outside the tree", all-len(ours), all, device.Name)
		}
	}
	return nil
}

// CheckTunSockets reports sockets of other processes at the addresses of the tree's devices. It lists all sockets of the host,
// so the tree should be running.
func CheckTunSockets(d *kind.TreeDump, m *image.Image, pids []int) error {
	for i := range m.TunDevices {
		device := &m.TunDevices[i]
		if len(device.Addresses) == 0 || d.Checkpoint && d.GoesOn {
			continue
		}
		var addresses []netip.Prefix
		for _, a := range device.Addresses {
			addresses = append(addresses, netip.PrefixFrom(a.Local, a.Local.BitLen()))
		}
		foreign, err := outsideSockets(d, addresses, pids)
		if err != nil {
			return err
		}
		for _, s := range foreign {
			if s.owner != "" {
				d.BlockUnless(d.Consent, migrate.CodeAddressInUse, "stop the other process, or migrate a tree that contains both",
					"%s has a socket at an address of interface %s, which would stop working on the source", s.owner, device.Name)
			}
		}
	}
	return nil
}

func checkTunDevices(c *kind.Check) {
	for i := range c.Image.TunDevices {
		device := &c.Image.TunDevices[i]
		const hint = "remove it on the destination, or choose another host"
		if !c.Frozen {
			checkOffloads(c, device)
		}
		exists, err := tuntap.Find(device)
		if exists {
			c.Warn(migrate.CodeDegraded, "compare ip address and ip route on both hosts", "the destination already has the persistent interface %s, which keeps its own addresses and routes", device.Name)
			continue
		}
		var conflicts []string
		if err == nil {
			conflicts, err = tuntap.Conflicts(device)
		}
		if err != nil {
			c.Block(migrate.CodeAddressTaken, hint, "cannot create interface %s on the destination: %v", device.Name, err)
		}
		for _, what := range conflicts {
			c.Block(migrate.CodeAddressTaken, hint, "interface %s has %s, which the destination has too", device.Name, what)
		}
		if _, err := net.InterfaceByName(device.Master); err != nil && device.Master != "" {
			c.Block(migrate.CodeDescriptor, "create it on the destination, or choose another host", "interface %s is a port of %s, which the destination does not have", device.Name, device.Master)
		}
	}
}

func checkOffloads(c *kind.Check, device *image.TunDevice) {
	switch has, err := tuntap.HasOffloads(device.Offloads); {
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot test the offloads of interface %s on the destination: %v", device.Name, err)
	case !has:
		c.Unsupported("interface "+device.Name, fmt.Sprintf("the offloads %#x (TUNSETOFFLOAD)", device.Offloads))
	}
}

// tunRestore holds the queues until the skeletons have them.
type tunRestore struct{ fds map[*image.File]int }

var restoredQueues = kind.PerRestore(func() *tunRestore { return &tunRestore{make(map[*image.File]int)} })

// Release implements [kind.Releaser].
func (s *tunRestore) Release() []int { return kind.Drain(s.fds) }

func restoreTunDevices(r *kind.TreeRestore) error {
	made := make(map[string]bool)
	for i := range r.Image.Files {
		f := &r.Image.Files[i]
		if f.Kind != image.FileTun {
			continue
		}
		fd, err := tuntap.Open()
		if err != nil {
			return err
		}
		restoredQueues(r).fds[f] = fd
		switch device := r.Image.TunDevice(f.Tun.Device); {
		case device == nil:
		case made[device.Name]:
			err = tuntap.Attach(fd, device)
		default:
			made[device.Name], err = true, restoreTunDevice(fd, device)
		}
		if err == nil {
			err = tuntap.ConfigureQueue(fd, f.Tun)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func restoreTunDevice(fd int, device *image.TunDevice) error {
	exists, err := tuntap.Find(device)
	switch {
	case err != nil:
	case exists:
		err = tuntap.Attach(fd, device)
	default:
		if err = tuntap.Create(fd, device); err == nil {
			err = tuntap.AddRoutes(device.Name, slices.DeleteFunc(slices.Clone(device.Routes), redirectsAll))
		}
	}
	if err != nil {
		return err
	}
	return tuntap.Configure(fd, device)
}

// A PendingTun is the part of a new device's set-up that waits for the commit: an abort would not undo it, or it could cut
// the connection between the agents.
type PendingTun struct {
	Place   kind.Place
	Name    string
	Persist bool
	Routes  []image.TunRoute
}

// PendingTuns lists those of an image. It must be called before the restore.
func PendingTuns(m *image.Image) (all []PendingTun) {
	for i := range m.TunDevices {
		device := &m.TunDevices[i]
		queues := kind.HeldFiles(m, func(f *image.File) bool { return f.Tun != nil && f.Tun.Device == device.Name })
		routes := slices.DeleteFunc(slices.Clone(device.Routes), func(r image.TunRoute) bool { return !redirectsAll(r) })
		if len(queues) == 0 || !device.Persistent && len(routes) == 0 {
			continue
		}
		if exists, _ := tuntap.Find(device); !exists { // the restore reports an error
			all = append(all, PendingTun{queues[0].Place, device.Name, device.Persistent, routes})
		}
	}
	return all
}

// FinishTuns completes the devices and returns the failures. It may be repeated.
func FinishTuns(all []PendingTun) (lost []error) {
	for _, p := range all {
		fd, err := p.Place.Duplicate()
		if err == nil {
			if p.Persist {
				err = tuntap.Persist(fd)
			}
			err = errors.Join(err, tuntap.AddRoutes(p.Name, p.Routes), unix.Close(fd))
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("interface %s: %w", p.Name, err))
		}
	}
	return lost
}
