package procfs

import (
	"bytes"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// A Mount is an entry of a mount table (proc_pid_mountinfo(5)).
type Mount = mountinfo.Info

// Mounts lists the mounts of the calling process.
func Mounts() ([]*Mount, error) {
	data, err := ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}
	return ParseMounts(data)
}

// Mounts lists the mounts in the process's mount namespace.
func (p Process) Mounts() ([]*Mount, error) { return read(p, "mountinfo", ParseMounts) }

// ParseMounts parses /proc/PID/mountinfo.
func ParseMounts(data []byte) ([]*Mount, error) {
	return mountinfo.GetMountsFromReader(bytes.NewReader(data), nil)
}

// MountDevice returns the device number of the mounted file system.
func MountDevice(m *Mount) uint64 { return unix.Mkdev(uint32(m.Major), uint32(m.Minor)) }
