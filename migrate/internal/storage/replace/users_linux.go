package replace

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A Use is a reference of a process to a directory or to something in it.
type Use struct {
	PID  int
	Path string // as the process sees it
	How  string
	// Top says that the reference is to the directory itself, which survives a Swap in place.
	Top bool
	// Regular says that it is to a regular file.
	Regular bool
	// Hidden stands for all references of a process that even root may not inspect. Path and How are empty.
	Hidden bool
}

func (u Use) String() string { return fmt.Sprintf("process %d has %s %s", u.PID, u.Path, u.How) }

// contents are the inodes of a directory tree. Unlike paths, they are the same in every mount namespace.
type contents struct {
	path    string
	top     [2]uint64
	devices map[uint64][]uint64 // by inode number
}

func (c *contents) add(e *fsmeta.Entry) {
	if c.devices == nil {
		c.path, c.top, c.devices = e.Path, [2]uint64{e.Device, e.Inode}, make(map[uint64][]uint64)
	}
	c.devices[e.Inode] = append(c.devices[e.Inode], e.Device)
}

// uses lists the references of all other processes.
func (c *contents) uses() (all []Use, err error) {
	if c.devices == nil {
		return nil, nil
	}
	pids, err1 := procfs.All()
	ownProgram, err2 := os.Readlink("/proc/self/exe")
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	for _, pid := range pids {
		if pid == os.Getpid() {
			continue
		}
		program, _ := procfs.Process{PID: pid}.Link("exe") // usesBy reports the error
		uses, err := c.usesBy(procfs.Process{PID: pid})
		if program == ownProgram { // the agent searches for another migration, or has forked a command in the middle of a search
			uses = slices.DeleteFunc(uses, func(u Use) bool { return u.How == "open" && !u.Regular })
		}
		switch {
		case procfs.Gone(err):
		case errors.Is(err, fs.ErrPermission):
			uses = append(uses, Use{PID: pid, Hidden: true})
		case err != nil:
			return nil, fmt.Errorf("listing the files of process %d: %w", pid, err)
		}
		all = append(all, uses...)
	}
	return all, nil
}

func (c *contents) usesBy(p procfs.Process) (uses []Use, err error) {
	note := func(link, path, how string) {
		var st unix.Statx_t
		// Cached attributes suffice, and a hung NFS or FUSE server cannot block them.
		err := unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, unix.STATX_INO|unix.STATX_NLINK|unix.STATX_TYPE, &st)
		if id := [2]uint64{unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino}; err == nil && st.Nlink > 0 && c.has(id) {
			uses = append(uses, Use{PID: p.PID, Path: path, How: how, Top: id == c.top, Regular: st.Mode&unix.S_IFMT == unix.S_IFREG})
		} else if err != nil && !fsmeta.Vanished(err) && !errors.Is(err, unix.ESRCH) && c.names(path) {
			uses = append(uses, Use{PID: p.PID, Path: path, How: how})
		}
	}
	for _, l := range [][2]string{{"cwd", "as its working directory"}, {"root", "as its root directory"}} {
		path, err := p.Link(l[0])
		if err != nil {
			return nil, err
		}
		note(p.Path(l[0]), path, l[1])
	}
	links, err := p.FDLinks()
	if err != nil {
		return uses, err
	}
	for _, l := range links {
		if strings.HasPrefix(l.Target, "/") {
			note(l.Path, l.Target, "open")
		}
	}
	mappings, err := p.Maps()
	for _, m := range mappings { // the device in maps is not that of stat(2) on Btrfs, nor always the inode on overlayfs
		if m.Inode != 0 && (c.devices[m.Inode] != nil || c.names(m.Name)) {
			note(p.Path(fmt.Sprintf("map_files/%x-%x", m.Start, m.End)), m.Name, "mapped")
		}
	}
	return uses, err
}

func (c *contents) has(id [2]uint64) bool { return slices.Contains(c.devices[id[1]], id[0]) }

func (c *contents) names(path string) bool { return strings.HasPrefix(path+"/", c.path+"/") }

// Uses lists the references of other processes to what NewGuard has found.
func (g *Guard) Uses() ([]Use, error) { return g.contents.uses() }

// Conflict returns the first use that forbids replacing the content, or nil. The processes
// in own belong to the migration.
//
// A reference to the directory itself, such as a shell's, is tolerated if the Swap is in place and
// replaces nothing but a stale copy. Otherwise it may be a server's that opens its files on demand.
func (g *Guard) Conflict(uses []Use, own []int) *Obstacle {
	for _, u := range uses {
		if !u.Hidden && !slices.Contains(own, u.PID) && (!u.Top || !g.InPlace || g.current > 0) {
			hint := "stop that process, or have it leave the directory"
			if basesystem.IsDaemon(u.PID) {
				hint = "that process belongs to the base system: have it leave the directory, or choose another host"
			}
			return &Obstacle{fmt.Sprintf("cannot replace %s on the destination: %v", g.Path, u), hint}
		}
	}
	return nil
}
