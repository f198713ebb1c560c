package kind

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A Match reports whether an open file description is of one kind.
type Match func(*OpenFile) bool

const anonPrefix = "anon_inode:"

// AnonInode matches anonymous inodes by the names that /proc shows.
func AnonInode(names ...string) Match {
	return func(o *OpenFile) bool {
		name, ok := strings.CutPrefix(o.Link, anonPrefix)
		return ok && slices.Contains(names, name)
	}
}

// FileType matches files of one S_IF* type, except anonymous inodes.
func FileType(mode uint32) Match {
	return func(o *OpenFile) bool { return o.HasType(mode) }
}

// PathOnly matches O_PATH descriptors, except those of anonymous inodes.
func PathOnly(o *OpenFile) bool {
	return o.Info.Flags&unix.O_PATH != 0 && !strings.HasPrefix(o.Link, anonPrefix)
}

// HasType reports whether the file has an S_IF* type and is not an anonymous inode.
func (o *OpenFile) HasType(mode uint32) bool {
	return o.Stat.Mode&unix.S_IFMT == mode && !strings.HasPrefix(o.Link, anonPrefix)
}

// FileSystem returns the magic number of the file's file system.
func (o *OpenFile) FileSystem() (int64, error) {
	if o.fsType == 0 {
		var fs unix.Statfs_t
		if err := unix.Statfs(o.Path(), &fs); err != nil {
			return 0, fmt.Errorf("reading its file system: %w", err)
		}
		o.fsType = fs.Type
	}
	return o.fsType, nil
}
