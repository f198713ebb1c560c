package resource

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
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
		what: "processor time, page faults and other accounts begin at zero (getrusage(2), clock(3)); so do the default timer slack and PR_FUTEX_HASH; " +
			"a child counts as not having executed a program (setpgid(2))",
	},
	{
		process: func(p *image.Process) bool { return p.JobStopped },
		what:    "the parent of a stopped process is told of that once more, and that it was by SIGSTOP",
	},
	{
		process: func(p *image.Process) bool { return len(p.Ended) > 0 },
		what:    "children that have ended count as having sent SIGCHLD for that (wait(2), __WCLONE)",
	},
	{
		process: func(p *image.Process) bool { return len(p.Timers) > 0 },
		what:    "a timer's pending signal stays when the timer is deleted, and ids of deleted timers are given out again",
	},
	{
		process: func(p *image.Process) bool {
			return slices.ContainsFunc(p.Switches, func(s image.Switch) bool { return s.Name == "memory-merge" && s.Value != 0 })
		},
		what: "under PR_SET_MEMORY_MERGE what was exempted (MADV_UNMERGEABLE) is not any more",
	},
	{
		file: func(_ *image.Image, f *image.File) bool {
			return slices.ContainsFunc(f.Epoll, func(w image.Watch) bool { return w.Events&unix.EPOLLET != 0 })
		},
		what: "epoll may tell an edge (EPOLLET) once more",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.Flags&unix.O_ASYNC != 0 },
		what: "SIGIO may come once too often, or with the number of a duplicate",
	},
	{
		file: func(m *image.Image, f *image.File) bool {
			return f.Kind == image.FileObject && m.Objects[f.Object].Held > 0
		},
		what: "of files without a name, blocks that were only allocated (fallocate(2)) are not any more",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.Kind == image.FileTerminal },
		what: "a terminal's column begins at 0, and its settings are not locked (TIOCSLCKTRMIOS)",
	},
	{
		file: func(_ *image.Image, f *image.File) bool { return f.TCP != nil },
		what: "a TCP socket keeps its port until it is closed, which others with SO_REUSEADDR may bind unless it listens; " +
			"a connect(2) that asks whether an earlier one has succeeded answers EISCONN",
	},
	{
		file: func(m *image.Image, f *image.File) bool {
			return f.Kind == image.FileSocket && m.Sockets[f.Socket].Ended
		},
		what: "a unix socket does not know the name of its closed peer any more",
	},
}

// WarnResidue tells of those that the tree of an inventory may have.
func (d *TreeDump) WarnResidue(m *image.Image) {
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
