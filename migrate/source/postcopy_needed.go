package source

import (
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
)

// The kernel waits for a missing page only if it may retry the fault and the thread is not exiting
// (handle_userfault, fs/userfaultfd.c). Other accesses fail, so their pages are sent in the freeze:
//
//	access                              pages
//	the restore, by /proc/PID/mem       around each stack pointer, thread pointer and rseq area
//	priority-inheritance futex calls    those that a thread's operands point to
//	thread exit                         the robust list with its futexes, and clear_child_tid
//	/proc/PID/cmdline and environ       the arguments and the environment
//	io_uring                            pinned buffers
//	the restore, for SQLite             its records of the databases
//
// A program tries a lock in user space before it calls futex(2), and writes a robust list's entries
// itself. That fetches the pages of any lock operation that begins after the thaw.

// operandBytes is how much is sent of an object that an operand points to. It covers any mutex.
const operandBytes = 256

// neededAtOnce returns the pages that cannot be left to post-copy, by the PID of the address space's owner.
func (m *Migration) neededAtOnce() (map[int]addrset.Set, error) {
	ranges := make(map[int][]image.AddressRange)
	for i, p := range m.processes {
		own, err := neededBy(p, &m.image.Processes[i])
		if err != nil {
			return nil, err
		}
		owner := m.processes.OwnerOf(p).PID
		ranges[owner] = slices.Concat(ranges[owner], own, uring.Pinned(m.dump, p.PID), m.databases.pagesOf(i))
	}
	needed := make(map[int]addrset.Set)
	for pid, all := range ranges {
		needed[pid] = addrset.Union(all)
	}
	return needed, nil
}

func neededBy(p *tracee.Process, state *image.Process) (needed []image.AddressRange, err error) {
	const page = image.PageSize
	add := func(bytes uint64, addresses ...uint64) {
		for _, addr := range addresses {
			if addr >= page && addr < 1<<56 && bytes > 0 && bytes < 1<<56 {
				needed = append(needed, image.AddressRange{Start: addr &^ (page - 1), End: (addr + bytes + page - 1) &^ (page - 1)})
			}
		}
	}
	marks := &state.Memory.Marks
	add(marks.ArgEnd-marks.ArgStart, marks.ArgStart)
	add(marks.EnvEnd-marks.EnvStart, marks.EnvStart)
	for i := range state.Threads {
		t := &state.Threads[i]
		sp := p.SP(t.TID)
		add(page+deepest, sp-page)
		add(page, p.ThreadPointer(t.TID), t.ClearTID, t.RobustList, t.Rseq.Address)
		var stackBytes uint64
		if mapping := state.Memory.At(sp); mapping != nil {
			stackBytes = max(min(mapping.End-sp, deepest), handlerStack(&state.Memory, t, sp))
		}
		operands, err := p.Operands(t.TID, stackBytes)
		if err != nil {
			return nil, err
		}
		add(operandBytes, operands...)
		robust, err := p.RobustWords(t.RobustList)
		if err != nil {
			return nil, err
		}
		add(8, robust...)
	}
	return needed, nil
}
