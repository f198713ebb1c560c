package fsmeta

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Meta is what a copy of a file keeps besides its content.
type Meta struct {
	_              struct{} `cbor:",toarray"`
	Mode, UID, GID uint32
	Flags          uint32 // of keptFlags
	ATime, MTime   int64
	Attributes     []image.Attribute
}

// keptFlags are FS_SYNC_FL, FS_NODUMP_FL, FS_NOATIME_FL, FS_DIRSYNC_FL and FS_NOCOW_FL (ioctl_iflags(2)).
const keptFlags = 0x8 | 0x40 | 0x80 | 0x10000 | 0x800000

// Read returns the metadata of a descriptor with the given status. It drops
// privileges that a nosuid mount disables, as the copy's mount may honor them.
func Read(fd int, info *Info) (m Meta, err error) {
	m = Meta{Mode: info.Mode, UID: info.UID, GID: info.GID, ATime: info.ATime, MTime: info.MTime}
	if flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS); err == nil {
		m.Flags = flags & keptFlags
	}
	if m.Attributes, err = Attributes(Path(fd)); err != nil {
		return m, err
	}
	if info.Type() != unix.S_IFREG || m.Mode&(unix.S_ISUID|unix.S_ISGID) == 0 && len(m.Attributes) == 0 {
		return m, nil
	}
	var fs unix.Statfs_t
	if err = unix.Fstatfs(fd, &fs); fs.Flags&unix.MS_NOSUID != 0 {
		m.Mode &^= unix.S_ISUID | unix.S_ISGID
		m.Attributes = slices.DeleteFunc(m.Attributes, func(a image.Attribute) bool { return a.Name == "security.capability" })
	}
	return m, err
}

// Apply sets the metadata of a descriptor, which may have O_PATH.
func (m *Meta) Apply(fd int) error {
	if err := unix.Fchownat(fd, "", int(m.UID), int(m.GID), unix.AT_EMPTY_PATH); err != nil {
		return fmt.Errorf("setting the owner: %w", err)
	}
	if err := SetAttributes(Path(fd), m.Attributes); err != nil {
		return err
	}
	if m.Mode&unix.S_IFMT != unix.S_IFLNK {
		if err := unix.Chmod(Path(fd), m.Mode&0o7777); err != nil { // after chown, which clears bits
			return fmt.Errorf("setting the mode: %w", err)
		}
	}
	m.ApplyFlags(fd)
	return unix.UtimesNanoAt(unix.AT_FDCWD, Path(fd), []unix.Timespec{unix.NsecToTimespec(m.ATime), unix.NsecToTimespec(m.MTime)}, 0)
}

// KeepMTime makes a change to a directory, then restores its modification time. The descriptor may have O_PATH.
func KeepMTime(dir int, change func() error) error {
	before, err := Stat(dir, "")
	if err != nil {
		return err
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(before.MTime)}
	return errors.Join(change(), unix.UtimesNanoAt(unix.AT_FDCWD, Path(dir), times, 0))
}

// ApplyFlags sets the inode flags that the file system supports.
func (m *Meta) ApplyFlags(fd int) {
	flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS)
	for differ := (flags ^ m.Flags) & keptFlags; err == nil && differ != 0; differ &= differ - 1 {
		if next := flags ^ differ&-differ; unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(next)) == nil {
			flags = next
		}
	}
}
