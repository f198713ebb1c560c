package resource

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"os"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// posixQueue: message queues of POSIX (mq_overview(7)) that nobody else has open. What is in them is known from the
// kernel's memory, as every system call takes it out. Names without anybody who has the queue open are files of a host.
var posixQueue = fileKind{
	dump: nil, // found out by regularFile
	open: func(r *TreeRestore, f *image.File) (int, error) {
		fd, ok := r.queues[f]
		if !ok {
			return 0, errors.New("the message queue was not created")
		}
		delete(r.queues, f)
		return fd, nil
	},
}

// mqueueMagic is MQUEUE_MAGIC (ipc/mqueue.c).
const mqueueMagic = 0x19800202

// Ways to be told (include/uapi/asm-generic/siginfo.h).
const (
	sigevSignal = 0
	sigevNone   = 1
)

// dumpPosixQueue finds a description's queue in the image, a new one if it was not met before.
func (d *ProcessDump) dumpPosixQueue(o *openFile, f *image.File) error {
	name, _ := procfs.CutDeleted(o.link)
	if d.readers.IPC == nil {
		d.Block(migrate.CodeDescriptor, "make the program close it (mq_close(3)), or use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "%v is the POSIX message queue %s, whose content cannot be read on this kernel", o, name)
		f.Kind, f.Path = image.FileDevice, os.DevNull // so that reading can go on
		return nil
	}
	f.Kind = image.FileQueue
	f.Queue = slices.IndexFunc(d.image.PosixQueues, func(q image.PosixQueue) bool { return q.Inode == o.st.Ino })
	if f.Queue >= 0 {
		return nil
	}
	fd, err := o.borrow()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	a, err := queueAttributes(fd)
	if err != nil {
		return fmt.Errorf("reading its attributes: %w", err)
	}
	q := image.PosixQueue{
		Inode: o.st.Ino, Name: path.Base(name), Removed: o.st.Nlink == 0, Mode: o.st.Mode & 0o7777, UID: o.st.Uid, GID: o.st.Gid,
		Most: int(a.most), Bytes: int(a.bytes),
	}
	if q.Notifies, err = d.readers.IPC.Notification(fd); err != nil {
		return err
	}
	if !d.Inspect {
		if q.Messages, err = d.readers.IPC.PosixMessages(fd); err != nil {
			return err
		}
	}
	if !q.Removed {
		d.Warn(migrate.CodeDegraded, "", "messages sent to the POSIX message queue /%s while the process is frozen will be lost", q.Name)
	}
	f.Queue = len(d.image.PosixQueues)
	d.image.PosixQueues = append(d.image.PosixQueues, q)
	d.atLast(func() error { return d.checkPosixQueue(o, f.Queue) })
	return nil
}

// checkPosixQueue reports that others have the queue of a description open, or want to be told of its messages.
func (d *TreeDump) checkPosixQueue(o *openFile, index image.Index) error {
	q := &d.image.PosixQueues[index]
	fd, err := o.borrow()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	ours := 0
	for i := range d.image.Files {
		if f := &d.image.Files[i]; f.Kind == image.FileQueue && f.Queue == index {
			ours++
		}
	}
	const patience = 50 * time.Millisecond // who only looks at descriptors has it for a moment
	all := 0
	for began := time.Now(); ; {
		if all, err = d.readers.IPC.Opened(fd); err != nil {
			return err
		}
		if all <= ours || time.Since(began) > patience {
			break
		}
	}
	if all > ours {
		d.Block(migrate.CodeOutsideEnd, "close it in the other process", "%v (POSIX message queue /%s) is also open in %s", o, q.Name, d.sharing.whoHolds(&o.st))
	}
	n := q.Notifies
	switch {
	case n == nil:
	case !slices.ContainsFunc(d.image.Processes, func(p image.Process) bool { return p.PID == n.PID }):
		d.Block(migrate.CodeOutsideEnd, "stop the other process, or migrate a tree that contains both", "process %d, outside the tree, is registered for notifications from the POSIX message queue /%s (mq_notify(3))", n.PID, q.Name)
	case n.Way != sigevSignal && n.Way != sigevNone:
		d.Block(migrate.CodeDescriptor, "make the program use SIGEV_SIGNAL instead", "process %d uses SIGEV_THREAD notifications from the POSIX message queue /%s (mq_notify(3))", n.PID, q.Name)
	}
	return nil
}

// whoHolds names a process that has had a file open when they were looked at.
func (s *sharing) whoHolds(file *unix.Stat_t) string {
	if s != nil {
		for _, all := range s.fds {
			for _, h := range all {
				if h.holds(file) {
					return fmt.Sprintf("process %d as descriptor %d", h.pid, h.fd)
				}
			}
		}
	}
	return "another process"
}

// checkPosixQueues reports queues that cannot be made here, by making others like them.
func (c *Check) checkPosixQueues() {
	for i := range c.Image.PosixQueues {
		q := &c.Image.PosixQueues[i]
		if err := posixQueueFree(q); err != nil {
			c.Block(migrate.CodeIPC, "remove it from the destination (mq_unlink(3)) if it is unused, or choose another host", "%v", err)
		}
		name := rand.Text()
		fd, err := tryPosixQueue(q, name)
		if err != nil {
			c.Block(migrate.CodePrivilege, "raise the limits in /proc/sys/fs/mqueue on the destination, and its agent's RLIMIT_MSGQUEUE", "cannot create the POSIX message queue /%s for %d messages of %d bytes: %v", q.Name, q.Most, q.Bytes, err)
			continue
		}
		defer unix.Close(fd) // all of them have to fit
		_ = unlinkQueue(name)
	}
}

// tryPosixQueue makes an empty one, as root's.
func tryPosixQueue(q *image.PosixQueue, name string) (int, error) {
	limit := mostForQueues()
	_ = unix.Setrlimit(unix.RLIMIT_MSGQUEUE, &limit) // the queue tells
	return openQueue(name, unix.O_RDWR|unix.O_CREAT|unix.O_EXCL, 0o600, roomOf(q))
}

// mostForQueues is the highest RLIMIT_MSGQUEUE that this process can set. What fits depends on that of who makes a queue.
func mostForQueues() (limit unix.Rlimit) {
	_ = unix.Getrlimit(unix.RLIMIT_MSGQUEUE, &limit) // cannot fail
	if ownCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
		limit.Max = math.MaxUint64
	}
	limit.Cur = limit.Max
	return limit
}

func roomOf(q *image.PosixQueue) *posixAttributes {
	return &posixAttributes{most: int64(q.Most), bytes: int64(q.Bytes)}
}

// makePosixQueues makes the queues with their content, and all descriptions of them. Those without a name come first, as
// another one may have it by now.
func (r *TreeRestore) makePosixQueues() error {
	for _, removed := range []bool{true, false} {
		for i := range r.Image.PosixQueues {
			if q := &r.Image.PosixQueues[i]; q.Removed == removed {
				if err := r.makePosixQueue(i, q); err != nil {
					return fmt.Errorf("creating the POSIX message queue /%s: %w", q.Name, err)
				}
			}
		}
	}
	return nil
}

// createPosixQueue has a shell make an empty one, which is root's. Its room counts against the real user of who makes it,
// for good (mqueue_get_inode, ipc/mqueue.c): root's own would soon be used up.
func (r *TreeRestore) createPosixQueue(q *image.PosixQueue, name string) error {
	const unchanged = ^uintptr(0)
	shell := r.all[0]
	limit := mostForQueues()
	if err := unix.Prlimit(shell.Process.PID, unix.RLIMIT_MSGQUEUE, &limit, nil); err != nil {
		return fmt.Errorf("raising RLIMIT_MSGQUEUE: %w", err)
	}
	b := shell.batch()
	b.Call(unix.SYS_SETRESUID, uintptr(q.UID), unchanged, unchanged)
	made := b.Call(unix.SYS_MQ_OPEN, b.String(name), unix.O_RDWR|unix.O_CREAT|unix.O_EXCL, 0o600, parasite.Struct(b, roomOf(q)))
	b.Call(unix.SYS_SETRESUID, 0, unchanged, unchanged)
	b.Call(unix.SYS_CLOSE_RANGE, 0, math.MaxUint32, 0)              // it has no others yet
	if err := b.Run(context.WithoutCancel(shell.Ctx)); err != nil { // or nobody would know of it
		return err
	}
	if _, err := b.Result(made); err != nil {
		return err
	}
	return b.Err()
}

func (r *TreeRestore) makePosixQueue(index image.Index, q *image.PosixQueue) (err error) {
	name := q.Name
	if q.Removed {
		if posixQueueFree(&image.PosixQueue{Name: name}) != nil {
			name = rand.Text()
		}
		if err := r.NoteQueue(name); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, r.NoteQueue("")) }() // anybody may take the name
	}
	if err := r.createPosixQueue(q, name); err != nil {
		return err
	}
	if q.Removed {
		defer func() { _ = unlinkQueue(name) }() // we have just made it
	} else {
		r.made.Posix = append(r.made.Posix, PosixName{Name: name})
	}
	fd, err := openQueue(name, unix.O_RDWR|unix.O_NONBLOCK, 0, nil)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for i := range r.Image.Files {
		f := &r.Image.Files[i]
		if f.Kind != image.FileQueue || f.Queue != index {
			continue
		}
		own, err := openQueue(name, f.Flags, 0, nil)
		if err != nil {
			return fmt.Errorf("opening it: %w", err)
		}
		r.queues[f] = own
		if _, err := unix.Seek(own, f.Position, unix.SEEK_SET); err != nil {
			return fmt.Errorf("seeking to %d: %w", f.Position, err)
		}
	}
	for i, m := range q.Messages {
		if err := sendQueue(fd, m.Text, m.Type); err != nil {
			return fmt.Errorf("sending message %d of %d: %w", i, len(q.Messages), err)
		}
	}
	return errors.Join(unix.Fchown(fd, int(q.UID), int(q.GID)), unix.Fchmod(fd, q.Mode))
}

// notifications: who is told of the next message in a queue registers itself (mq_notify(3)). It has all its descriptors
// by then: to close one of the queue would end that.
var notifications = processKind{
	name: "message queue notifications",
	restore: func(r *ProcessRestore) error {
		for i := range r.Image.PosixQueues {
			n := r.Image.PosixQueues[i].Notifies
			if n == nil || n.PID != r.Process.PID {
				continue
			}
			at := slices.IndexFunc(r.Process.Descriptors, func(d image.Descriptor) bool {
				f := &r.Image.Files[d.File]
				return f.Kind == image.FileQueue && f.Queue == i
			})
			if at < 0 {
				return fmt.Errorf("the process does not have the queue /%s open", r.Image.PosixQueues[i].Name)
			}
			if n.Way != sigevSignal && n.Way != sigevNone {
				return fmt.Errorf("unsupported notification method %d", n.Way)
			}
			b := r.batch()
			event := sigeventABI{value: n.Value, signo: int32(n.Signal), notify: int32(n.Way)}
			b.Call(unix.SYS_MQ_NOTIFY, uintptr(r.Process.Descriptors[at].FD), parasite.Struct(b, &event))
			if err := b.RunAll(r.Ctx); err != nil {
				return err
			}
		}
		return nil
	},
}
