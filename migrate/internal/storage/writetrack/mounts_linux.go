package writetrack

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// fileSystems are local, and report the kernel's own inode numbers in stat(2).
var fileSystems = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "tmpfs"}

type mount struct {
	device uint64 // as in a Key
	traced bool   // one of fileSystems
}

// mounts describes the host's storage when tracking begins.
type mounts struct {
	byID map[uint64]mount
	// backing are the upper directories of overlays and the files of loop devices.
	// The kernel writes to them on behalf of calls that name another inode.
	backing map[string]bool
}

func readMounts() (mounts, error) {
	m := mounts{make(map[uint64]mount), make(map[string]bool)}
	table, err := procfs.Mounts()
	if err != nil {
		return m, err
	}
	for _, entry := range table {
		m.byID[uint64(entry.ID)] = mount{KeyOf(uint32(entry.Major), uint32(entry.Minor), 0).Device, slices.Contains(fileSystems, entry.FSType)}
		for option := range strings.SplitSeq(entry.VFSOptions, ",") {
			if dir, ok := strings.CutPrefix(option, "upperdir="); ok {
				m.addUpper(dir)
			}
		}
	}
	loops, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
	for _, loop := range loops {
		switch path, err := os.ReadFile(loop); {
		case err == nil:
			m.backing[strings.TrimSuffix(string(path), "\n")] = true
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV): // it was not just detached
			return m, fmt.Errorf("finding the file of a loop device: %w", err)
		}
	}
	return m, err
}

// addUpper takes a path as it was given to mount(2), with octal escapes.
func (m *mounts) addUpper(dir string) {
	if unescaped, err := strconv.Unquote(`"` + dir + `"`); err == nil {
		dir = unescaped
	}
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		dir = resolved
	}
	m.backing[filepath.Clean(dir)] = true
}

// isBacking reports whether a clean, absolute path is one of backing or lies below one.
func (m *mounts) isBacking(path string) bool {
	for ; path != ""; path = path[:max(strings.LastIndexByte(path, '/'), 0)] {
		if m.backing[path] {
			return true
		}
	}
	return false
}
