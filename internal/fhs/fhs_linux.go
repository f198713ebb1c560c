// Package fhs classifies directories and file systems by the conventions of Linux hosts. Any goroutine may call it.
package fhs

import (
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

var common = []string{
	"/", "/etc", "/home", "/mnt", "/opt", "/root", "/run", "/run/lock", "/srv", "/tmp", "/dev/shm",
	"/usr", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/share", "/usr/local", "/usr/local/bin", "/usr/local/sbin", "/usr/local/lib",
	"/var", "/var/cache", "/var/lib", "/var/log", "/var/spool", "/var/tmp",
}

// IsCommon reports a directory that holds the files of unrelated programs.
func IsCommon(dir string) bool { return slices.Contains(common, dir) || filepath.Dir(dir) == "/home" }

// IsLocal reports a type of file system (statfs(2)) that only its own kernel modifies.
func IsLocal(fsType int64) bool {
	const zfsMagic = 0x2fc12fc1
	switch fsType {
	case 0, // not reported
		unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, unix.BCACHEFS_SUPER_MAGIC, zfsMagic,
		unix.TMPFS_MAGIC, unix.RAMFS_MAGIC, unix.HUGETLBFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.SQUASHFS_MAGIC, unix.EROFS_SUPER_MAGIC_V1,
		unix.ISOFS_SUPER_MAGIC, unix.MSDOS_SUPER_MAGIC, unix.EXFAT_SUPER_MAGIC,
		unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.CGROUP_SUPER_MAGIC, unix.CGROUP2_SUPER_MAGIC, unix.DEVPTS_SUPER_MAGIC:
		return true
	}
	return false
}

// ChrootDevices are the device nodes that a server's chroot has in its dev directory, and that give no privilege.
var ChrootDevices = []string{"null", "zero", "full", "random", "urandom"}

// IsChrootDevice reports a path that is named like one.
func IsChrootDevice(path string) bool {
	return slices.ContainsFunc(ChrootDevices, func(name string) bool { return strings.HasSuffix(path, "/dev/"+name) })
}

// DescribesHost reports the tables of the C library that differ between hosts by nature, and that it may keep open.
func DescribesHost(path string) bool {
	return slices.Contains([]string{"/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/passwd", "/etc/group"}, path)
}
