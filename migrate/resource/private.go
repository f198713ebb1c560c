package resource

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A tree that has come with private ids (migrate.PIDsPrivate) lives in a PID namespace that we have made, and in a mount namespace
// that is the host's but for /proc. It may leave these again. An image that is taken or restored has the host's ids all the same.

// InitName is what the first process of such a namespace is called.
const InitName = "pagurus-init"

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
// be visited by processes of ours then (launchBeside), and be no container after a move.
func unconfined(s *procfs.Status) bool {
	p := procfs.Process{PID: s.PID}
	return s.CapEff&(1<<unix.CAP_SYS_ADMIN) != 0 && samePath("/proc/self/ns/user", p.Path("ns/user")) && samePath("/", p.Path("root"))
}

// NoteNamespace looks whether the tree below a process is in one. It comes before all else.
func (d *TreeDump) NoteNamespace(pid int) {
	if d.init = initOf(pid); d.init != 0 {
		d.ownIDs, d.outsiders.beside = make(map[int]int), d.init
	}
}

// Own makes the tree's ids of this host's, for what was read of it last.
func (d *TreeDump) Own() image.Numbering {
	if d.init == 0 {
		return nil
	}
	return func(id int) int { return d.ownIDs[id] }
}

// noteOwn reads those of threads, and of their groups and sessions. It returns the threads that are still there.
func (d *TreeDump) noteOwn(tids ...int) []int {
	if d.init == 0 {
		return tids
	}
	return slices.DeleteFunc(tids, func(tid int) bool {
		status, err := procfs.Process{PID: tid}.ThreadStatus(tid) // which /proc has for each thread, though it does not list them
		for _, ids := range [][]int{status.NSPIDs, status.NSPGIDs, status.NSSIDs} {
			if len(ids) > 1 && ids[1] != 0 {
				d.ownIDs[ids[0]] = ids[1]
			}
		}
		return err != nil || d.ownIDs[tid] == 0
	})
}

// knowsThread reports whether the tree has a thread that it knows by that id.
func (d *TreeDump) knowsThread(own int) bool {
	for i := range d.image.Processes { // no copies: others may be writing to them
		if d.Own().Of(d.image.Processes[i].PID) == own { // whose first thread may have exited
			return true
		}
		for j := range d.image.Processes[i].Threads {
			if d.Own().Of(d.image.Processes[i].Threads[j].TID) == own {
				return true
			}
		}
	}
	return false
}

// hostNamespace is the name of the namespace of a kind that the tree is to be in; empty: this kernel has none.
func (d *TreeDump) hostNamespace(kind string) (string, error) {
	if d.init != 0 && (kind == "mnt" || kind == "pid" || kind == "pid_for_children") {
		return procfs.Process{PID: d.init}.Link("ns/" + kind)
	}
	own, err := ownNamespaces()
	return own[kind], err
}

// launchBeside launches a process, a child of ours, in the PID namespace of init; 0: in ours.
func launchBeside(ctx context.Context, tracer *parasite.Tracer, init int) (child *parasite.Process, err error) {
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

// seenBy is a path that leads to what init, and all in its namespace, find at another one; 0: we.
func seenBy(init int, path string) string {
	if init == 0 {
		return path
	}
	return procfs.Process{PID: init}.Path("root" + path)
}

// inTheirMounts opens a file once more as the shells reach it, and closes fd. On a mount of another namespace they would
// have no working directory (getcwd(3), "(unreachable)"), and could neither link nor rename (EXDEV).
func (r *TreeRestore) inTheirMounts(fd, flags int) (int, error) {
	var ours, theirs unix.Stat_t
	if r.Init == 0 || unix.Fstat(fd, &ours) != nil || ours.Mode&unix.S_IFMT == unix.S_IFIFO { // which counts who has opened it
		return fd, nil
	}
	defer unix.Close(fd)
	path, err := os.Readlink(descriptorPath(fd))
	if err != nil {
		return -1, err
	}
	at, err := unix.Open(seenBy(r.Init, path), unix.O_PATH|unix.O_CLOEXEC|flags&pathFlags, 0)
	if err != nil {
		return -1, err
	}
	if err := unix.Fstat(at, &theirs); err != nil || idOf(&ours) != idOf(&theirs) {
		return -1, errors.Join(errReplaced, err, unix.Close(at))
	}
	return reopenAs(r.Rights, at, flags)
}

// countOn has the namespace give out the ids behind the tree's from now on: the lowest are taken on every host that it may move on to.
// The shells have no descriptors yet.
func (r *TreeRestore) countOn() error {
	if r.Init == 0 {
		return nil
	}
	first, last := r.all[0], 0
	for _, p := range r.all {
		for i := range p.Process.Threads {
			last = max(last, p.Shell.Inner(p.Process.Threads[i].TID))
		}
	}
	text := strconv.Itoa(last)
	b := first.batch()
	b.Call(unix.SYS_OPEN, b.String("/proc/sys/kernel/ns_last_pid"), unix.O_WRONLY) // becomes 0
	b.Call(unix.SYS_WRITE, 0, b.String(text), uintptr(len(text)))
	b.Call(unix.SYS_CLOSE, 0)
	if err := b.RunAll(first.Ctx); err != nil {
		return fmt.Errorf("setting kernel.ns_last_pid: %w", err)
	}
	return nil
}
