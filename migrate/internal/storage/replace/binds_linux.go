package replace

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// CheckBinds looks in every mount namespace for bind mounts of the directory or its content, which a Swap would leave
// pointing to deleted files. A mount of the directory itself makes the Swap one in place. Any other is an [Obstacle].
func (g *Guard) CheckBinds() error {
	if g.contents.devices == nil {
		return nil
	}
	pids, err := procfs.All()
	if err != nil {
		return err
	}
	seen := make(map[string]bool) // mount namespaces
	for _, pid := range pids {
		p := procfs.Process{PID: pid}
		namespace, err := p.Link("ns/mnt")
		if err == nil && !seen[namespace] {
			err = g.checkBindsOf(p)
			seen[namespace] = err == nil
		}
		// EINVAL is for a zombie. Uses reports a process that may not be inspected.
		if err != nil && !procfs.Gone(err) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}

func (g *Guard) checkBindsOf(p procfs.Process) error {
	mounts, err := p.Mounts()
	for _, m := range mounts {
		var st unix.Statx_t
		const flags = unix.AT_STATX_DONT_SYNC | unix.AT_NO_AUTOMOUNT
		if m.Root == "/" || unix.Statx(unix.AT_FDCWD, p.Path("root")+m.Mountpoint, flags, unix.STATX_INO, &st) != nil {
			continue // it is a whole file system, or no path leads to it
		}
		switch id := [2]uint64{unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino}; {
		case id == g.contents.top:
			g.InPlace = true
		case g.contents.has(id):
			return &Obstacle{
				fmt.Sprintf("cannot replace %s on the destination: process %d sees a part of it mounted at %s", g.Path, p.PID, m.Mountpoint),
				"unmount it there",
			}
		}
	}
	return err
}
