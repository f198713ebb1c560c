package task

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Offsets in struct robust_list_head (include/uapi/linux/futex.h), which begins with the first entry's address.
const robustPendingAt, robustHeadBytes = 16, 24

// DisownMutexes empties the robust lists of frozen processes that are about to be killed. The kernel would otherwise
// release their robust mutexes, including those in shared files, which the surviving copy still holds.
func DisownMutexes(pids []int) error {
	var errs []error
	for _, pid := range pids {
		if err := disownMutexes(procfs.Process{PID: pid}); err != nil && !kind.IsGone(err) {
			errs = append(errs, fmt.Errorf("keeping the robust mutexes of process %d locked: %w", pid, err))
		}
	}
	return errors.Join(errs...)
}

func disownMutexes(p procfs.Process) error {
	vmas, err := p.Maps()
	if err != nil || !slices.ContainsFunc(vmas, func(v procfs.VMA) bool { return v.Shared && v.Prot&unix.PROT_WRITE != 0 }) {
		return err
	}
	memory, err := os.OpenFile(procfs.Process{PID: p.Living()}.Path("mem"), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer memory.Close()
	tids, err := p.ProgramThreads()
	for _, tid := range tids {
		t := image.Thread{TID: tid}
		if err := readRobustList(&t); err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
		var head, empty [robustHeadBytes]byte
		if _, err := memory.ReadAt(head[:], int64(t.RobustList)); err != nil {
			continue // the kernel cannot follow it either
		}
		private := func(v procfs.VMA) bool {
			return !v.Shared && v.Start <= t.RobustList && t.RobustList+robustHeadBytes <= v.End
		}
		copy(empty[:robustPendingAt], head[:])
		if binary.NativeEndian.PutUint64(empty[:], t.RobustList); head == empty || !slices.ContainsFunc(vmas, private) {
			continue
		}
		if _, err := memory.WriteAt(empty[:], int64(t.RobustList)); err != nil {
			return err
		}
	}
	return err
}
