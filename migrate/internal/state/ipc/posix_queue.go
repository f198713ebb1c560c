package ipc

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
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// PosixQueue handles message queues of POSIX (mq_overview(7)) that nobody else has open. What is in them is known from the
// kernel's memory, as every system call takes it out. Names without anybody who has the queue open are files of a host.
var PosixQueue = kind.File{
	Dump: dumpPosixQueue,
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, ok := restoredQueues(r).queues[f]
		if !ok {
			return 0, errors.New("the message queue was not created")
		}
		delete(restoredQueues(r).queues, f)
		return fd, nil
	},
}

// queueRestore holds message queues until the skeletons have them.
type queueRestore struct {
	queues map[*image.File]int // descriptions of POSIX message queues that nobody has asked for yet
}

var restoredQueues = kind.PerRestore(func() *queueRestore {
	return &queueRestore{queues: make(map[*image.File]int)}
})

// Release implements [kind.Releaser].
func (s *queueRestore) Release() (fds []int) {
	return kind.Drain(s.queues)
}

// dumpPosixQueue finds a description's queue in the image, a new one if it was not met before.
func dumpPosixQueue(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	name, _ := procfs.CutDeleted(o.Link)
	if d.Readers.IPC == nil {
		d.Block(migrate.CodeDescriptor, "make the program close it (mq_close(3)), or use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "%v is the POSIX message queue %s, whose content cannot be read on this kernel", o, name)
		f.Kind, f.Path = image.FileDevice, os.DevNull // so that reading can go on
		return nil
	}
	f.Kind = image.FileQueue
	f.Queue = slices.IndexFunc(d.Image.PosixQueues, func(q image.PosixQueue) bool { return q.Inode == o.Stat.Ino })
	if f.Queue >= 0 {
		return nil
	}
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	a, err := queueAttributes(fd)
	if err != nil {
		return fmt.Errorf("reading its attributes: %w", err)
	}
	q := image.PosixQueue{
		Inode: o.Stat.Ino, Name: path.Base(name), Removed: o.Stat.Nlink == 0, Mode: o.Stat.Mode & 0o7777, UID: o.Stat.Uid, GID: o.Stat.Gid,
		Most: int(a.most), Bytes: int(a.bytes),
	}
	if q.Notifies, err = d.Readers.IPC.Notification(fd); err != nil {
		return err
	}
	if !d.Inspect {
		if q.Messages, err = d.Readers.IPC.PosixMessages(fd); err != nil {
			return err
		}
	}
	if !q.Removed {
		d.Warn(migrate.CodeDegraded, "", "messages sent to the POSIX message queue /%s while the process is frozen will be lost", q.Name)
	}
	f.Queue = len(d.Image.PosixQueues)
	d.Image.PosixQueues = append(d.Image.PosixQueues, q)
	d.AtLast(func() error { return checkPosixQueue(d.TreeDump, o, f.Queue) })
	return nil
}

// checkPosixQueue reports that others have the queue of a description open, or want to be told of its messages.
func checkPosixQueue(d *kind.TreeDump, o *kind.OpenFile, index image.Index) error {
	q := &d.Image.PosixQueues[index]
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	ours := 0
	for i := range d.Image.Files {
		if f := &d.Image.Files[i]; f.Kind == image.FileQueue && f.Queue == index {
			ours++
		}
	}
	const patience = 50 * time.Millisecond // who only looks at descriptors has it for a moment
	all := 0
	for began := time.Now(); ; {
		if all, err = d.Readers.IPC.Opened(fd); err != nil {
			return err
		}
		if all <= ours || time.Since(began) > patience {
			break
		}
	}
	if all > ours {
		d.Block(migrate.CodeOutsideEnd, "close it in the other process", "%v (POSIX message queue /%s) is also open in %s", o, q.Name, d.Sharing.WhoHolds(&o.Stat))
	}
	n := q.Notifies
	switch {
	case n == nil:
	case !slices.ContainsFunc(d.Image.Processes, func(p image.Process) bool { return p.PID == n.PID }):
		d.Block(migrate.CodeOutsideEnd, "stop the other process, or migrate a tree that contains both", "process %d, outside the tree, is registered for notifications from the POSIX message queue /%s (mq_notify(3))", n.PID, q.Name)
	case n.Way != kind.SigevSignal && n.Way != kind.SigevNone:
		d.Block(migrate.CodeDescriptor, "make the program use SIGEV_SIGNAL instead", "process %d uses SIGEV_THREAD notifications from the POSIX message queue /%s (mq_notify(3))", n.PID, q.Name)
	}
	return nil
}

// checkPosixQueues reports queues that cannot be made here, by making others like them.
func checkPosixQueues(c *kind.Check) {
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
	if kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
		limit.Max = math.MaxUint64
	}
	limit.Cur = limit.Max
	return limit
}

func roomOf(q *image.PosixQueue) *posixAttributes {
	return &posixAttributes{most: int64(q.Most), bytes: int64(q.Bytes)}
}

// MakePosixQueues makes the queues with their content, and all descriptions of them. Those without a name come first, as
// another one may have it by now.
func MakePosixQueues(r *kind.TreeRestore) error {
	for _, removed := range []bool{true, false} {
		for i := range r.Image.PosixQueues {
			if q := &r.Image.PosixQueues[i]; q.Removed == removed {
				if err := makePosixQueue(r, i, q); err != nil {
					return fmt.Errorf("creating the POSIX message queue /%s: %w", q.Name, err)
				}
			}
		}
	}
	return nil
}

// createPosixQueue has a shell make an empty one, which is root's. Its room counts against the real user of who makes it,
// for good (mqueue_get_inode, ipc/mqueue.c): root's own would soon be used up.
func createPosixQueue(r *kind.TreeRestore, q *image.PosixQueue, name string) error {
	const unchanged = ^uintptr(0)
	shell := r.Processes[0]
	limit := mostForQueues()
	if err := unix.Prlimit(shell.Process.PID, unix.RLIMIT_MSGQUEUE, &limit, nil); err != nil {
		return fmt.Errorf("raising RLIMIT_MSGQUEUE: %w", err)
	}
	b := shell.Batch()
	b.Call(unix.SYS_SETRESUID, uintptr(q.UID), unchanged, unchanged)
	made := b.Call(unix.SYS_MQ_OPEN, b.String(name), unix.O_RDWR|unix.O_CREAT|unix.O_EXCL, 0o600, parasite.Struct(b, roomOf(q)))
	b.Call(unix.SYS_SETRESUID, 0, unchanged, unchanged)
	b.Call(unix.SYS_CLOSE_RANGE, 0, kind.TemporaryFDs-1, 0)
	if err := b.Run(context.WithoutCancel(shell.Ctx)); err != nil { // or nobody would know of it
		return err
	}
	if _, err := b.Result(made); err != nil {
		return err
	}
	return b.Err()
}

func makePosixQueue(r *kind.TreeRestore, index image.Index, q *image.PosixQueue) (err error) {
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
	if err := createPosixQueue(r, q, name); err != nil {
		return err
	}
	if q.Removed {
		defer func() { _ = unlinkQueue(name) }() // we have just made it
	} else {
		restoredIPC(r).made.Posix = append(restoredIPC(r).made.Posix, PosixName{Name: name})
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
		restoredQueues(r).queues[f] = own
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

// Notifications handles who is told of the next message in a queue registers itself (mq_notify(3)). It has all its descriptors
// by then: to close one of the queue would end that.
var Notifications = kind.Process{
	Name: "message queue notifications",
	Restore: func(r *kind.ProcessRestore) error {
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
			if n.Way != kind.SigevSignal && n.Way != kind.SigevNone {
				return fmt.Errorf("unsupported notification method %d", n.Way)
			}
			b := r.Batch()
			event := kind.SigeventABI{Value: n.Value, Signo: int32(n.Signal), Notify: int32(n.Way)}
			b.Call(unix.SYS_MQ_NOTIFY, uintptr(r.Process.Descriptors[at].FD), parasite.Struct(b, &event))
			if err := b.RunAll(r.Ctx); err != nil {
				return err
			}
		}
		return nil
	},
}

// MatchQueue matches POSIX message queues. A link of "/" denotes a detached mount, which is refused as a file.
func MatchQueue(o *kind.OpenFile) bool {
	if !o.HasType(unix.S_IFREG) || o.Link == "/" {
		return false
	}
	fsType, err := o.FileSystem() // the dump of a regular file reports the error
	return err == nil && fsType == kind.MqueueMagic
}
