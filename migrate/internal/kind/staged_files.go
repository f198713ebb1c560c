package kind

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
	"github.com/pagurus-project/pagurus/parasite"
)

// Restore steps use the descriptors below TemporaryFDs. A skeleton gets its chute and its own descriptors during pre-copy above them.
const (
	TemporaryFDs  = 7
	stagedChuteFD = TemporaryFDs
	FirstStagedFD = stagedChuteFD + 1
)

// These enclose the kinds that pre-stage open files. Such a kind calls [StagedFiles.Add] in Prepare, where a failure
// leaves the work to the restore, and [StagedFiles.Adopt] in Reconcile.
var (
	BeginFiles = Prestage{Prepare: beginFiles, InSkeleton: installFiles, Reconcile: matchFiles}
	EndFiles   = Prestage{InSkeleton: stageChute, Reconcile: func(r *TreeRestore) error { return StagedFilesOf(r.Prestaged).Close() }}
)

// StagedFiles are the open files and descriptor tables that were built during pre-copy.
// An "old" index refers to the inventory's files, and any other to the final image's.
type StagedFiles struct {
	Inventory *image.Image // nil if nothing was pre-staged

	room    int           // how many more descriptors the agent may use
	fds     []int         // by old index; -1 if not staged, or no longer owned
	lent    []bool        // by old index: see Lend
	old     []image.Index // the file that had the same descriptor in the inventory
	adopted []image.Index // by old index: what it has become
	tables  sync.Map      // from *parasite.Process to the []image.Descriptor that it holds
}

// StagedFilesOf returns the pre-staged files of a migration.
var StagedFilesOf = PerPrestage(Zero[StagedFiles])

func beginFiles(_ context.Context, r *TreeRestore) error {
	s, inventory := StagedFilesOf(r.Prestaged), r.Image
	ReserveDescriptors(3 * len(inventory.Files))
	s.Inventory, s.room = inventory, int(min(OwnHardLimit(unix.RLIMIT_NOFILE)/2, 1<<30))
	s.fds = slices.Repeat([]int{-1}, len(inventory.Files))
	s.lent = make([]bool, len(inventory.Files))
	s.adopted = slices.Repeat([]image.Index{image.None}, len(inventory.Files))
	return nil
}

// CanStage reports a file without an owner, locks or flags that act on others.
func CanStage(f *image.File) bool {
	return f.Owner == nil && len(f.Locks) == 0 && f.Path == "" && f.Flags&(unix.O_ASYNC|unix.O_DIRECT) == 0
}

// Full reports that the agent needs its remaining descriptors for other work.
func (s *StagedFiles) Full() bool { return s.room <= 0 }

// Add takes over the agent's descriptor of a pre-staged file.
func (s *StagedFiles) Add(old image.Index, fd int) { s.fds[old], s.room = fd, s.room-1 }

// Lend makes the caller the owner of the agent's descriptor of a pre-staged file, which can still be adopted.
func (s *StagedFiles) Lend(old image.Index) { s.lent[old] = true }

// Return undoes Lend.
func (s *StagedFiles) Return(old image.Index) { s.lent[old] = false }

// Previous returns the pre-staged file that had the descriptor of a file of the final image, or None. The caller compares them.
func (s *StagedFiles) Previous(index image.Index) image.Index {
	if _, ok := s.FD(s.old[index]); !ok {
		return image.None
	}
	return s.old[index]
}

// FD returns the agent's descriptor of a pre-staged file that has not been adopted.
func (s *StagedFiles) FD(old image.Index) (fd int, ok bool) {
	if old == image.None {
		return -1, false
	}
	return s.fds[old], s.fds[old] >= 0
}

// installFiles gives a skeleton its pre-staged descriptors.
func installFiles(r *ProcessRestore) error {
	s := StagedFilesOf(r.Prestaged)
	table := slices.DeleteFunc(slices.Clone(r.Process.Descriptors), func(d image.Descriptor) bool { return d.FD < FirstStagedFD || s.fds[d.File] < 0 })
	if len(table) == 0 {
		return nil
	}
	s.tables.Store(r.Shell, table)
	return handOver(r.Queue(), -1, table, make([]bool, len(table)), func(old image.Index) int { return s.fds[old] })
}

// ForgetTable says that the skeleton's pre-staged descriptors may have been closed.
func (r *ProcessRestore) ForgetTable() {
	StagedFilesOf(r.Prestaged).tables.Delete(r.Shell)
	if ours, staged := chutesOf(r.Prestaged).LoadAndDelete(r.Shell); staged {
		unix.Close(ours.(int))
	}
}

// matchFiles pairs the files of the final image with those that had the same descriptors. A descriptor may have
// been reused, so a pair is only a candidate: the two files must also have equal state.
func matchFiles(r *TreeRestore) error {
	s, m := StagedFilesOf(r.Prestaged), r.Image
	s.old = slices.Repeat([]image.Index{image.None}, len(m.Files))
	if s.Inventory == nil || r.Shares() { // a table that became shared may have been pre-staged for two processes
		return nil
	}
	for i := range m.Processes {
		if before := MemberOf(s.Inventory, m.Processes[i].PID); before != nil {
			now := m.Processes[i].Descriptors
			eachCommon(now, before.Descriptors, func(at int, was image.Descriptor) { s.old[now[at].File] = was.File })
		}
	}
	return nil
}

// eachCommon visits the descriptor numbers that two sorted tables have in common.
func eachCommon(now, before []image.Descriptor, visit func(at int, was image.Descriptor)) {
	for at, d := range now {
		for len(before) > 0 && before[0].FD < d.FD {
			before = before[1:]
		}
		if len(before) > 0 && before[0].FD == d.FD {
			visit(at, before[0])
		}
	}
}

// Candidate returns the pre-staged file that can serve as a file of the final image, or None.
// They are equal except for the pipe and the epoll registrations, which their kinds compare.
func (s *StagedFiles) Candidate(r *TreeRestore, index image.Index) (old image.Index) {
	old = s.old[index]
	if _, ok := s.FD(old); !ok {
		return image.None
	}
	was, now := &s.Inventory.Files[old], &r.Image.Files[index]
	pipe, watches := now.Pipe, now.Epoll
	now.Pipe, now.Epoll = was.Pipe, was.Epoll
	same := delta.Equal(was, now)
	if now.Pipe, now.Epoll = pipe, watches; !same {
		return image.None
	}
	return old
}

// Adopt gives the restore the candidate for a file.
func (s *StagedFiles) Adopt(r *TreeRestore, index image.Index) {
	old := s.old[index]
	r.Files[index], s.fds[old], s.adopted[old] = s.fds[old], -1, index
}

// Adopted returns what a pre-staged file has become in the final image, or None.
func (s *StagedFiles) Adopted(old image.Index) image.Index { return s.adopted[old] }

// kept reports which descriptors of its final table a skeleton already holds.
func (s *StagedFiles) kept(shell *parasite.Process, table []image.Descriptor) []bool {
	kept := make([]bool, len(table))
	if staged, ok := s.tables.Load(shell); ok {
		eachCommon(table, staged.([]image.Descriptor), func(at int, was image.Descriptor) {
			kept[at] = s.adopted[was.File] == table[at].File && was.CloExec == table[at].CloExec
		})
	}
	return kept
}

// Close closes the files that were not adopted.
func (s *StagedFiles) Close() (err error) {
	for old, fd := range s.fds {
		if s.fds[old] = -1; fd >= 0 && !s.lent[old] {
			err = errors.Join(err, unix.Close(fd))
		}
	}
	return err
}

// verifyTable compares a skeleton's descriptors with the final image.
func (r *ProcessRestore) verifyTable() error {
	fds, err := r.proc().FDs()
	if err != nil {
		return err
	}
	if !slices.EqualFunc(fds, r.Process.Descriptors, func(fd int, d image.Descriptor) bool { return fd == d.FD }) {
		return fmt.Errorf("%w: the skeleton has descriptors %v", ErrInexact, fds)
	}
	for _, d := range r.Process.Descriptors {
		if order, err := CompareFiles(unix.Getpid(), r.Process.PID, r.Files[d.File], d.FD); err != nil || order != 0 {
			return errors.Join(fmt.Errorf("%w: descriptor %d refers to another file", ErrInexact, d.FD), err)
		}
	}
	return nil
}
