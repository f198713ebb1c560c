package kind

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// IsAncestor reports whether a process is a proper ancestor of another.
func IsAncestor(ancestor, pid int) bool {
	for pid > 1 {
		stat, err := procfs.Process{PID: pid}.Stat()
		if pid = stat.PPID; err != nil || pid == ancestor {
			return err == nil
		}
	}
	return false
}

// PeerOf returns the process outside the tree that holds a socket, or 0 if it is not known.
func (d *TreeDump) PeerOf(inode uint32) int {
	if d.Sharing == nil {
		return 0
	}
	for _, h := range d.Sharing.FDs[fmt.Sprintf("socket:[%d]", inode)] {
		return h.PID
	}
	return 0
}

// serviceOf returns the main process of a worker: its highest ancestor that runs the same program and is not above the tree.
func serviceOf(pid, root int) int {
	for {
		stat, err := procfs.Process{PID: pid}.Stat()
		if err != nil || stat.PPID <= 1 || IsAncestor(stat.PPID, root) ||
			!SamePath(procfs.Process{PID: pid}.Path("exe"), procfs.Process{PID: stat.PPID}.Path("exe")) {
			return pid
		}
		pid = stat.PPID
	}
}

// WithHint returns a hint with the command that migrates local peers together with the tree,
// followed by "or ". It is empty if none of them can be named.
func (d *TreeDump) WithHint(peers ...int) string {
	root, with := d.Image.Processes[0].PID, slices.Clone(d.With)
	for _, peer := range peers {
		switch {
		case peer <= 1, basesystem.IsDaemon(peer):
		case IsAncestor(peer, root):
			return fmt.Sprintf("migrate process %d, which is an ancestor of both ends, or ", peer)
		case !slices.Contains(with, serviceOf(peer, root)):
			with = append(with, serviceOf(peer, root))
		}
	}
	if len(with) == len(d.With) {
		return ""
	}
	var flags strings.Builder
	for _, pid := range with {
		fmt.Fprintf(&flags, " --with %d", pid)
	}
	return fmt.Sprintf("migrate both ends with `migratectl move %d%s %s`, or ", root, &flags, migrate.HintRoute)
}

// HintOther returns a hint about another process, unless that is a daemon of the base system.
func HintOther(pid int, hint string) string {
	if basesystem.IsDaemon(pid) {
		return "the other process belongs to the base system: configure them not to share this, or restart the program on the destination instead"
	}
	return hint
}
