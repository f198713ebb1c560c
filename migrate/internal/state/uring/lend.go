package uring

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Rings that are pre-staged, or that several processes use, are created outside the skeletons.
// A ring cannot be sent through a Unix socket, so each skeleton takes it from the agent with
// pidfd_getfd(2) while it is still privileged.

// restoreState holds the new rings by their index in the image.
type restoreState struct {
	queues map[image.Index]*queue
	spares map[int]map[image.Index]uintptr // temporary descriptors of them, by PID
}

var restoreOf = kind.PerRestore(func() *restoreState {
	return &restoreState{queues: make(map[image.Index]*queue), spares: make(map[int]map[image.Index]uintptr)}
})

// Release implements [kind.Releaser].
func (s *restoreState) Release() (fds []int) {
	for _, q := range kind.Drain(s.queues) {
		_ = q.unmap() // fails only for a range that is not mapped
		fds = append(fds, q.fd)
	}
	return fds
}

// uses reports whether a process has a ring open or mapped.
func uses(p *image.Process, ring image.Index) bool {
	return slices.ContainsFunc(p.Descriptors, func(d image.Descriptor) bool { return d.File == ring }) ||
		slices.ContainsFunc(p.Memory.Rings, func(v image.RingMapping) bool { return v.File == ring })
}

// users returns the PIDs of the processes that do.
func users(m *image.Image, ring image.Index) (pids []int) {
	for i := range m.Processes {
		if uses(&m.Processes[i], ring) {
			pids = append(pids, m.Processes[i].PID)
		}
	}
	return pids
}

// createOutside obtains the rings that the skeletons do not create themselves.
func createOutside(r *kind.TreeRestore) error {
	state := restoreOf(r)
	for i := range r.Image.Files {
		ring := r.Image.Files[i].Ring
		if ring == nil {
			continue
		}
		pids := users(r.Image, i)
		for _, pid := range pids {
			state.spares[pid] = make(map[image.Index]uintptr)
		}
		holder, _ := r.Image.RingHolder(i)
		owner := &r.Image.Processes[holder].Threads[0].Credentials
		q := earlyOf(r.Prestaged).take(ring, owner)
		if q == nil && len(pids) > 1 {
			if isBound(ring.RingShape) {
				return errors.New("an io_uring instance that is bound to a thread is shared by several processes")
			}
			var err error
			if q, err = newQueueAs(r.Context(), image.EarlyRing{RingShape: ring.RingShape, UID: owner.UIDs[0], Exempt: isExempt(owner.Effective)}); err != nil {
				return fmt.Errorf("creating an io_uring instance: %w", err)
			}
		}
		if q != nil {
			state.queues[i] = q
		}
	}
	return nil
}

// Lend gives each skeleton temporary descriptors of those rings.
var Lend = kind.Process{
	Name: "io_uring descriptors",
	Restore: func(r *kind.ProcessRestore) error {
		for index, q := range restoreOf(r).queues {
			if !uses(r.Process, index) {
				continue
			}
			fd, err := takeFromAgent(r, q.fd)
			if err != nil {
				return err
			}
			restoreOf(r).spares[r.Process.PID][index] = fd
		}
		return nil
	},
}

func takeFromAgent(r *kind.ProcessRestore, fd int) (uintptr, error) {
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(self)
	if err := r.RaiseDescriptorLimit(0); err != nil {
		return 0, err
	}
	agent, err := kind.Give(r.Ctx, r.Shell, self)
	if err != nil {
		return 0, err
	}
	b := r.Batch()
	taken := b.Call(unix.SYS_PIDFD_GETFD, agent, uintptr(fd), 0)
	b.Call(unix.SYS_CLOSE, agent)
	if err := b.RunAll(r.Ctx); err != nil {
		return 0, err
	}
	return b.Result(taken)
}

func closeSpares(r *kind.ProcessRestore) error {
	s := r.Script()
	for _, fd := range restoreOf(r).spares[r.Process.PID] {
		s.Call(unix.SYS_CLOSE, fd)
	}
	return s.Run()
}
