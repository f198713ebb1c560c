package ns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// A tree that has come with private ids (migrate.PIDsPrivate) lives in a PID namespace that we have made, and in a mount namespace
// that is the host's but for /proc. It may leave these again. An image that is taken or restored has the host's ids all the same.

// InitName is what the first process of such a namespace is called.
const InitName = "pagurus-init"

// pidState translates IDs for a tree in a private PID namespace.
type pidState struct {
	ownIDs map[int]int // IDs in the namespace, by host ID
}

var pidsOf = kind.PerMigration(kind.Zero[pidState])

// initOf finds that above a process; 0: it is in no namespace of ours.
func initOf(pid int) int {
	for {
		status, err := procfs.Process{PID: pid}.Status()
		switch {
		case err != nil || len(status.NSPIDs) != 2:
			return 0
		case status.NSPIDs[1] != 1:
			pid = status.PPID
		case status.Name == InitName && unconfined(&status):
			return pid
		default:
			return 0
		}
	}
}

// unconfined reports a process that may do to this host whatever it likes. That name any container can give itself, and it would
// be visited by processes of ours then (LaunchBeside), and be no container after a move.
func unconfined(s *procfs.Status) bool {
	p := procfs.Process{PID: s.PID}
	return s.CapEff&(1<<unix.CAP_SYS_ADMIN) != 0 && kind.SamePath("/proc/self/ns/user", p.Path("ns/user")) && kind.SamePath("/", p.Path("root"))
}

// NoteNamespace looks whether the tree below a process is in one. It comes before all else.
func NoteNamespace(d *kind.TreeDump, pid int) {
	if d.Namespace.Init = initOf(pid); d.Namespace.Private() {
		pidsOf(d).ownIDs = make(map[int]int)
	}
}

// Own makes the tree's ids of this host's, for what was read of it last.
func Own(d *kind.TreeDump) image.Numbering {
	if !d.Namespace.Private() {
		return nil
	}
	return func(id int) int { return pidsOf(d).ownIDs[id] }
}

// NoteOwn reads those of threads, and of their groups and sessions. It returns the threads that are still there.
func NoteOwn(d *kind.TreeDump, tids ...int) []int {
	if !d.Namespace.Private() {
		return tids
	}
	return slices.DeleteFunc(tids, func(tid int) bool {
		status, err := procfs.Process{PID: tid}.ThreadStatus(tid) // which /proc has for each thread, though it does not list them
		for _, ids := range [][]int{status.NSPIDs, status.NSPGIDs, status.NSSIDs} {
			if len(ids) > 1 && ids[1] != 0 {
				pidsOf(d).ownIDs[ids[0]] = ids[1]
			}
		}
		return err != nil || pidsOf(d).ownIDs[tid] == 0
	})
}

// KnowsThread reports whether the tree has a thread that it knows by that id.
func KnowsThread(d *kind.TreeDump, own int) bool {
	for i := range d.Image.Processes { // no copies: others may be writing to them
		if Own(d).Of(d.Image.Processes[i].PID) == own { // whose first thread may have exited
			return true
		}
		for j := range d.Image.Processes[i].Threads {
			if Own(d).Of(d.Image.Processes[i].Threads[j].TID) == own {
				return true
			}
		}
	}
	return false
}

// hostNamespace is the name of the namespace of a kind that a process is to be in; empty: this kernel has none.
func hostNamespace(d *kind.ProcessDump, kind string) (string, error) {
	if own, err := ownNamespaces(); err == nil && own[kind] != "" && d.Namespace.Managed() {
		return procfs.Process{PID: modelOf(d)}.Link("ns/" + strings.TrimSuffix(kind, "_for_children"))
	}
	if d.Namespace.Private() && (kind == "mnt" || kind == "pid" || kind == "pid_for_children") {
		return procfs.Process{PID: d.Namespace.Init}.Link("ns/" + kind)
	}
	own, err := ownNamespaces()
	return own[kind], err
}

// LaunchBeside launches a process, a child of ours, in the PID namespace of init; 0: in ours.
func LaunchBeside(ctx context.Context, tracer *parasite.Tracer, init int) (child *parasite.Process, err error) {
	p, err := tracer.Launch(ctx)
	if err != nil || init == 0 {
		return p, err
	}
	b := p.First().Batch(ctx)
	b.Call(unix.SYS_PIDFD_OPEN, uintptr(init), 0) // becomes 0
	b.Call(unix.SYS_SETNS, 0, unix.CLONE_NEWPID)
	b.Call(unix.SYS_CLOSE, 0)
	if err = b.RunAll(ctx); err == nil {
		child, err = p.CloneProcess(ctx, parasite.CloneArgs{Flags: unix.CLONE_PARENT})
	}
	return child, errors.Join(err, p.Kill())
}

// InTheirMounts opens a file once more as the shells reach it, and closes fd. On a mount of another namespace they would
// have no working directory (getcwd(3), "(unreachable)"), and could neither link nor rename (EXDEV).
func InTheirMounts(n kind.Namespace, limit *rights.Limit, fd, flags int) (int, error) {
	var ours, theirs unix.Stat_t
	if !n.OwnMounts() || unix.Fstat(fd, &ours) != nil || ours.Mode&unix.S_IFMT == unix.S_IFIFO { // which counts who has opened it
		return fd, nil
	}
	defer unix.Close(fd)
	path, err := os.Readlink(kind.DescriptorPath(fd))
	if err != nil {
		return -1, err
	}
	at, err := unix.Open(n.Path(path), unix.O_PATH|unix.O_CLOEXEC|flags&kind.PathFlags, 0)
	if err != nil {
		return -1, err
	}
	if err := unix.Fstat(at, &theirs); err != nil || kind.IDOf(&ours) != kind.IDOf(&theirs) {
		return -1, errors.Join(kind.ErrReplaced, err, unix.Close(at))
	}
	return kind.ReopenAs(limit, at, flags)
}

// AdvancePIDs has the namespace give out the ids behind the tree's from now on: the lowest are taken on every host that it may move on to.
// The shells have no descriptors yet.
func AdvancePIDs(r *kind.TreeRestore) error {
	if !r.Namespace.Private() {
		return nil
	}
	first, last := r.Processes[0], 0
	for _, p := range r.Processes {
		for i := range p.Process.Threads {
			last = max(last, p.Shell.Inner(p.Process.Threads[i].TID))
		}
	}
	text := strconv.Itoa(last)
	if r.Namespace.Managed() {
		if err := openLastPID(first); err != nil {
			return fmt.Errorf("opening kernel.ns_last_pid: %w", err)
		}
	}
	b := first.Batch()
	if !r.Namespace.Managed() {
		b.Call(kind.SysOpen, b.String("/proc/sys/kernel/ns_last_pid"), unix.O_WRONLY) // becomes 0
	}
	b.Call(unix.SYS_WRITE, 0, b.String(text), uintptr(len(text)))
	b.Call(unix.SYS_CLOSE, 0)
	if err := b.RunAll(first.Ctx); err != nil {
		return fmt.Errorf("setting kernel.ns_last_pid: %w", err)
	}
	return nil
}
