package tuntap

import (
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Path is the clone device.
const Path = "/dev/net/tun"

// Rdev is its device number (Documentation/admin-guide/devices.txt).
var Rdev = unix.Mkdev(10, 200)

// deviceFlags are the flags of TUNSETIFF that belong to the device. TUNGETIFF reports IFF_NOFILTER in the bit of IFF_NO_PI,
// so that one is read through netlink.
const deviceFlags = unix.IFF_TUN | unix.IFF_TAP | unix.IFF_ONE_QUEUE | unix.IFF_VNET_HDR | unix.IFF_MULTI_QUEUE | unix.IFF_NAPI | unix.IFF_NAPI_FRAGS

// ReadQueue tells which device a descriptor is attached to. A device in another network namespace is [errors.ErrUnsupported].
func ReadQueue(fd int) (q image.TunQueue, flags uint16, err error) {
	request, err := unix.NewIfreq("")
	if err != nil {
		return q, 0, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNGETIFF, request); errors.Is(err, unix.EBADFD) {
		return q, 0, nil
	} else if err != nil {
		return q, 0, fmt.Errorf("reading the interface's name: %w", err)
	}
	q = image.TunQueue{Device: request.Name(), Disabled: request.Uint16()&unix.IFF_DETACH_QUEUE != 0}
	if size, err := unix.IoctlGetUint32(fd, unix.TUNGETSNDBUF); err != nil {
		return q, 0, fmt.Errorf("reading the send buffer of %s: %w", q.Device, err)
	} else if size != math.MaxInt32 {
		q.SendBuffer = int32(size)
	}
	namespace, err := unix.IoctlRetInt(fd, unix.TUNGETDEVNETNS)
	if err != nil {
		return q, 0, fmt.Errorf("reading the network namespace of %s: %w", q.Device, err)
	}
	defer unix.Close(namespace)
	var theirs, ours unix.Stat_t
	if err = errors.Join(unix.Fstat(namespace, &theirs), unix.Stat("/proc/thread-self/ns/net", &ours)); err == nil && theirs.Ino != ours.Ino {
		err = unsupported("is in another network namespace")
	}
	return q, request.Uint16() & deviceFlags, err
}

// unsupported is a reason why a device cannot migrate, as the predicate of a sentence.
type unsupported string

func (u unsupported) Error() string { return string(u) }

func (unsupported) Unwrap() error { return errors.ErrUnsupported }

// Open returns a descriptor that is not attached.
func Open() (int, error) {
	fd, err := unix.Open(Path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("opening %s: %w", Path, err)
	}
	return fd, nil
}

// Attach makes a descriptor a queue of an existing device.
func Attach(fd int, d *image.TunDevice) error { return setInterface(fd, d, 0) }

func setInterface(fd int, d *image.TunDevice, flags uint16) error {
	request, err := unix.NewIfreq(d.Name)
	if err != nil {
		return err
	}
	request.SetUint16(d.Flags&(deviceFlags|unix.IFF_NO_PI) | flags)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return fmt.Errorf("attaching to %s: %w", d.Name, err)
	}
	return nil
}

// ConfigureQueue sets up a queue that has just been attached. The send buffer also applies to the device's earlier queues.
func ConfigureQueue(fd int, q *image.TunQueue) error {
	if q.SendBuffer != 0 {
		if err := unix.IoctlSetPointerInt(fd, unix.TUNSETSNDBUF, int(q.SendBuffer)); err != nil {
			return fmt.Errorf("setting the send buffer of %s: %w", q.Device, err)
		}
	}
	if !q.Disabled {
		return nil
	}
	request, err := unix.NewIfreq("")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_DETACH_QUEUE)
	if err := unix.IoctlIfreq(fd, unix.TUNSETQUEUE, request); err != nil {
		return fmt.Errorf("disabling a queue: %w", err)
	}
	return nil
}

// Persist makes a device outlive its descriptors.
func Persist(fd int) error {
	if err := unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1); err != nil {
		return fmt.Errorf("making the interface persistent: %w", err)
	}
	return nil
}

// A setting is an integer of the driver that one ioctl reads and another sets.
type setting struct {
	name     string
	get, set uint
	value    *int32
}

func settings(d *image.TunDevice) []setting {
	return []setting{
		{"virtio header size", unix.TUNGETVNETHDRSZ, unix.TUNSETVNETHDRSZ, &d.HeaderBytes},
		{"virtio byte order", unix.TUNGETVNETLE, unix.TUNSETVNETLE, &d.LittleEndian},
	}
}

func readSettings(fd int, d *image.TunDevice) (err error) {
	for _, s := range settings(d) {
		value, err := unix.IoctlGetUint32(fd, s.get)
		if err != nil {
			return fmt.Errorf("reading the %s: %w", s.name, err)
		}
		*s.value = int32(value)
	}
	if d.Flags&unix.IFF_TAP != 0 {
		if filtered, err := hasFilter(fd); err != nil {
			return err
		} else if filtered {
			return unsupported("has a socket filter (TUNATTACHFILTER)")
		}
	}
	d.Offloads, err = readOffloads(d.Name)
	return err
}

// Configure gives the device of a descriptor the settings that a program makes through it.
func Configure(fd int, d *image.TunDevice) error {
	for _, s := range settings(d) {
		if err := unix.IoctlSetPointerInt(fd, s.set, int(*s.value)); err != nil {
			return fmt.Errorf("setting the %s of %s: %w", s.name, d.Name, err)
		}
	}
	if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, int(d.Offloads)); err != nil {
		return fmt.Errorf("setting the offloads %#x of %s: %w", d.Offloads, d.Name, err)
	}
	if !d.NoCarrier {
		return nil
	}
	if err := unix.IoctlSetPointerInt(fd, unix.TUNSETCARRIER, 0); err != nil {
		return fmt.Errorf("clearing the carrier of %s: %w", d.Name, err)
	}
	return nil
}
