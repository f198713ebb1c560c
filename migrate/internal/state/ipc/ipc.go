package ipc

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// IPC names the semaphores and message queues that go with a tree, and are to be removed where it is not any more.
type IPC struct {
	Semaphores []int       `json:"semaphores,omitempty"` // of System V
	Queues     []int       `json:"queues,omitempty"`     // likewise
	Posix      []PosixName `json:"posix,omitempty"`
}

// A PosixName is that of a message queue.
type PosixName struct {
	Name  string `json:"name"`
	Inode uint64 `json:"inode"` // 0: of the one that has just been made
}

// ipcRestore records the objects that an abort must remove.
type ipcRestore struct {
	made IPC
}

var restoredIPC = kind.PerRestore(kind.Zero[ipcRestore])

// IPCOf lists those of an image.
func IPCOf(m *image.Image) (c IPC) {
	for i := range m.Semaphores {
		c.Semaphores = append(c.Semaphores, m.Semaphores[i].ID)
	}
	for i := range m.Queues {
		c.Queues = append(c.Queues, m.Queues[i].ID)
	}
	for i := range m.PosixQueues {
		if q := &m.PosixQueues[i]; !q.Removed {
			c.Posix = append(c.Posix, PosixName{q.Name, q.Inode})
		}
	}
	return c
}

// Empty reports that there are none.
func (c *IPC) Empty() bool { return len(c.Semaphores)+len(c.Queues)+len(c.Posix) == 0 }

// Remove removes them. It may be repeated.
func (c *IPC) Remove() error {
	var errs []error
	tried := func(what string, name any, err error) {
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EIDRM) && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("removing %s %v: %w", what, name, err))
		}
	}
	for _, id := range c.Semaphores {
		tried("System V semaphore set", id, removeSemaphores(id))
	}
	for _, id := range c.Queues {
		tried("System V message queue", id, removeQueue(id))
	}
	for _, q := range c.Posix {
		tried("POSIX message queue", q.Name, q.remove())
	}
	return errors.Join(errs...)
}

// remove removes the name if it is still that of the same queue.
func (q *PosixName) remove() error {
	fd, err := openQueue(q.Name, unix.O_RDONLY, 0, nil)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || q.Inode != 0 && st.Ino != q.Inode {
		return err
	}
	return unlinkQueue(q.Name)
}

// IPCFree tells what is in the way here of those of an image.
func IPCFree(m *image.Image) error {
	var errs []error
	for i := range m.Semaphores {
		errs = append(errs, semaphoresFree(&m.Semaphores[i].SystemV))
	}
	for i := range m.Queues {
		errs = append(errs, queueFree(&m.Queues[i].SystemV))
	}
	for i := range m.PosixQueues {
		errs = append(errs, posixQueueFree(&m.PosixQueues[i]))
	}
	return errors.Join(errs...)
}

func semaphoresFree(o *image.SystemV) error {
	if err := sysvFree("sem", "semid", o.ID, o.Key); err != nil {
		return fmt.Errorf("the System V semaphore set %d: %w", o.ID, err)
	}
	return nil
}

func queueFree(o *image.SystemV) error {
	if err := sysvFree("msg", "msqid", o.ID, o.Key); err != nil {
		return fmt.Errorf("the System V message queue %d: %w", o.ID, err)
	}
	return nil
}

func posixQueueFree(q *image.PosixQueue) error {
	if q.Removed {
		return nil
	}
	fd, err := openQueue(q.Name, unix.O_RDONLY, 0, nil)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err == nil {
		err = errors.Join(unix.Close(fd), errors.New("a queue with that name already exists"))
	}
	return fmt.Errorf("POSIX message queue /%s: %w", q.Name, err)
}

// makeSystemV makes the semaphores and message queues of System V. Those of the tree's processes that have ended are there.
func makeSystemV(r *kind.TreeRestore) error {
	for i := range r.Image.Semaphores {
		if err := makeSemaphores(r, &r.Image.Semaphores[i]); err != nil {
			return fmt.Errorf("the System V semaphore set %d: %w", r.Image.Semaphores[i].ID, err)
		}
	}
	for i := range r.Image.Queues {
		if err := makeMessages(r, &r.Image.Queues[i]); err != nil {
			return fmt.Errorf("the System V message queue %d: %w", r.Image.Queues[i].ID, err)
		}
	}
	return nil
}

// Made lists what was made here of semaphores and message queues.
func Made(r *kind.TreeRestore) IPC { return restoredIPC(r).made }

// checkIPC reports those that cannot be made here.
func checkIPC(c *kind.Check) {
	checkSemaphores(c)
	checkMessages(c)
	checkPosixQueues(c)
}

// SharedIPC covers the IPC objects themselves, as opposed to each process's use of them.
var SharedIPC = kind.Tree{
	Dump: func(d *kind.TreeDump) error {
		if d.Inspect { // the scan for holders has just reported attached segments
			return nil
		}
		return checkAttached(d)
	},
	Check: checkIPC,
	Restore: func(r *kind.TreeRestore) error {
		if err := makeSystemV(r); err != nil {
			return fmt.Errorf("restoring %w", err)
		}
		return nil
	},
}
