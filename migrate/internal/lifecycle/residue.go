package lifecycle

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A residue is what the kernel keeps of something that moves, and does not show, or lets nobody set. Whether a tree has any is not
// known then: it is told of where it may.
type residue struct {
	process func(*image.Process) bool
	file    func(*image.Image, *image.File) bool
	what    string
}

var residues = []residue{
	{
		process: func(*image.Process) bool { return true },
		what:    "CPU time, page faults and other counters restart at zero (getrusage(2), clock(3)); the default timer slack and PR_FUTEX_HASH are reset; setpgid(2) treats children as if they had not called exec",
	},
	{
		process: func(p *image.Process) bool { return p.JobStopped },
		what:    "the parent of a stopped process is notified of the stop again",
	},
	{
		process: func(p *image.Process) bool { return len(p.Ended) > 0 },
		what:    "the exit signal of zombie children becomes SIGCHLD (wait(2), __WCLONE)",
	},
	{
		process: func(p *image.Process) bool { return len(p.Timers) > 0 },
		what:    "deleting a timer does not cancel a signal that was pending during the migration, and the IDs of deleted timers may be reused",
	},
	{
		process: func(p *image.Process) bool {
			return slices.ContainsFunc(p.Switches, func(s image.Switch) bool { return s.Name == "memory-merge" && s.Value != 0 })
		},
		what: "with PR_SET_MEMORY_MERGE, ranges marked MADV_UNMERGEABLE become mergeable again",
	},
	{
		file: func(_ *image.Image, f *image.File) bool {
			return slices.ContainsFunc(f.Epoll, func(w image.Watch) bool { return w.Events&unix.EPOLLET != 0 })
		},
		what: "epoll may repeat an edge-triggered event (EPOLLET)",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.Kind == image.FileProcess },
		what: "pidfds get new inode numbers",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.Flags&unix.O_ASYNC != 0 },
		what: "SIGIO may be delivered one extra time, or report the number of a duplicate descriptor",
	},
	{
		file: func(m *image.Image, f *image.File) bool {
			return f.Kind == image.FileObject && m.Objects[f.Object].Held > 0
		},
		what: "unlinked files lose blocks that were preallocated but never written (fallocate(2))",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.Kind == image.FileTerminal },
		what: "a terminal's column is reset to 0, and its settings are unlocked (TIOCSLCKTRMIOS)",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.TCP != nil },
		what: "a TCP socket keeps its port until it is closed, and unless it is listening, other sockets can bind that port with SO_REUSEADDR; repeating a non-blocking connect(2) returns EISCONN",
	},
	{
		file: func(m *image.Image, f *image.File) bool {
			return f.Kind == image.FileSocket && m.Sockets[f.Socket].Ended
		},
		what: "a unix socket no longer reports the name of a peer that has closed",
	},
}

// WarnResidue tells of those that the tree of an inventory may have.
func WarnResidue(d *kind.TreeDump, m *image.Image) {
	for _, r := range residues {
		has := false
		for i := 0; r.process != nil && i < len(m.Processes) && !has; i++ {
			has = r.process(&m.Processes[i])
		}
		for i := 0; r.file != nil && i < len(m.Files) && !has; i++ {
			has = r.file(m, &m.Files[i])
		}
		if has {
			d.Warn(migrate.CodeRecreated, "", "%s", r.what)
		}
	}
}
