package anon

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// ProcessFile handles pidfd_open(2) of a process or thread of the tree, or of one that is gone.
var ProcessFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		text, _ := o.Info.Value("Pid")
		id, err := strconv.Atoi(text)
		if err != nil {
			return fmt.Errorf("process %q in fdinfo: %w", text, err)
		}
		if f.Of = max(id, 0); f.Of == 0 {
			if f.Status, err = exitStatus(o); err != nil {
				return err
			}
			noteReaped(d.TreeDump, o, f)
		}
		d.AtLast(func() error { // when it is known who has ended
			if id > 0 && !d.HasThread(id) && !slices.Contains(d.Image.Gone(), id) {
				d.Block(migrate.CodeOutsideEnd, "make the program close it before the migration", "%v is a pidfd of process %d, which is outside the process tree", o, id)
			}
			return nil
		})
		return nil
	},
	Check: func(c *kind.Check, f *image.File) {
		if f.Flags&unix.O_EXCL != 0 && !procfs.OpensThreads() {
			c.Unsupported("a pidfd", "PIDFD_THREAD")
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		if f.Of == 0 {
			fd, err := openReaped(r, f)
			return kind.Flagged(f, fd, err)
		}
		fd, err := unix.PidfdOpen(f.Of, f.Flags&pidfdFlags)
		return kind.Flagged(f, fd, err)
	},
}

// pidfdFlags are PIDFD_NONBLOCK and PIDFD_THREAD (include/uapi/linux/pidfd.h).
const pidfdFlags = unix.O_NONBLOCK | unix.O_EXCL

// exitStatus reads how a process has ended that nobody else can be asked about; zero if the kernel does not tell (before
// Linux 6.15).
func exitStatus(o *kind.OpenFile) (int, error) {
	fd, err := o.Duplicate()
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	info := pidfdInfoABI{mask: pidfdInfoExit}
	if kind.IoctlSet(fd, pidfdGetInfo, &info) != nil || info.mask&pidfdInfoExit == 0 {
		return 0, nil
	}
	return int(info.exitCode), nil
}

// pidfdInfoABI is struct pidfd_info (include/uapi/linux/pidfd.h) as it was at first.
type pidfdInfoABI struct {
	_        structs.HostLayout
	mask     uint64
	_        uint64     // cgroupid
	_        [11]uint32 // ids
	exitCode int32
}

const (
	pidfdInfoExit = 1 << 3     // PIDFD_INFO_EXIT
	pidfdGetInfo  = 0xc040ff0b // PIDFD_GET_INFO
)

// reapedPidfds maps an inode to the first pidfd of that reaped process in the image.
var reapedPidfds = kind.PerImage(func() *map[uint64]image.Index { return &map[uint64]image.Index{} })

// noteReaped groups the pidfds of one reaped process. Since Linux 6.9 they share an inode, which programs compare.
func noteReaped(d *kind.TreeDump, o *kind.OpenFile, f *image.File) {
	if fs, err := o.FileSystem(); err != nil || fs != unix.PID_FS_MAGIC {
		return
	}
	firsts := *reapedPidfds(d)
	if first, ok := firsts[o.Stat.Ino]; ok {
		d.Image.Files[first].Reaped, f.Reaped = first+1, first+1
	} else {
		firsts[o.Stat.Ino] = len(d.Image.Files)
	}
}

// reapedRestore holds pidfds that were created with another one of their group.
type reapedRestore struct{ fds map[*image.File]int }

var restoredReaped = kind.PerRestore(func() *reapedRestore { return &reapedRestore{make(map[*image.File]int)} })

// Release implements [kind.Releaser].
func (s *reapedRestore) Release() []int { return kind.Drain(s.fds) }

// openReaped returns a pidfd of a process that has been reaped.
func openReaped(r *kind.TreeRestore, f *image.File) (int, error) {
	made := restoredReaped(r).fds
	if _, ok := made[f]; !ok {
		if err := createReaped(r, f, made); err != nil {
			return -1, err
		}
	}
	defer delete(made, f)
	return made[f], nil
}

// createReaped starts a process in the tree's PID namespace, opens all pidfds of f's group and ends the process with f's status.
func createReaped(r *kind.TreeRestore, f *image.File, made map[*image.File]int) (err error) {
	tracer := parasite.NewTracer()
	defer func() { err = errors.Join(err, tracer.Close()) }() // which ends it, if need be
	p, err := ns.LaunchBeside(r.Context(), tracer, r.Namespace.Init)
	if err != nil {
		return err
	}
	pid := p.PID()
	for i := range r.Image.Files {
		if other := &r.Image.Files[i]; other == f || f.Reaped != 0 && other.Reaped == f.Reaped {
			fd, err := unix.PidfdOpen(pid, other.Flags&pidfdFlags)
			if err != nil {
				return err
			}
			made[other] = fd
		}
	}
	brief := &kind.ProcessRestore{Ctx: r.Context(), Shell: p, Process: &image.Process{PID: pid}}
	if err = task.EndAs(brief, &image.Ended{PID: pid, Status: f.Status}); kind.IsGone(err) {
		err = nil
	}
	if err != nil {
		err = errors.Join(err, unix.Kill(pid, unix.SIGKILL))
	}
	_, _ = unix.Wait4(pid, nil, unix.WALL, nil) // it was a child of ours, whose tracer may have done so
	return err
}
