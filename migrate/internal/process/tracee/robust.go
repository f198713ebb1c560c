package tracee

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// robustListLimit is how many entries the kernel follows (ROBUST_LIST_LIMIT, include/uapi/linux/futex.h).
const robustListLimit = 2048

// ReadWords reads up to n 64-bit words of the process's memory. It returns fewer if it reaches an unmapped address.
func (p *Process) ReadWords(addr uint64, n int) ([]uint64, error) {
	if addr >= 1<<62 {
		return nil, nil
	}
	data := make([]byte, 8*n)
	got, err := p.Mem.ReadAt(data, int64(addr))
	if err != nil && !errors.Is(err, unix.EIO) {
		return nil, fmt.Errorf("reading address %#x of process %d: %w", addr, p.PID, err)
	}
	words := make([]uint64, got/8)
	for i := range words {
		words[i] = binary.NativeEndian.Uint64(data[8*i:])
	}
	return words, nil
}

// RobustWords returns the addresses of the entries and futex words that the kernel would access
// if the thread with this robust list exited now (exit_robust_list, kernel/futex/core.c).
func (p *Process) RobustWords(head uint64) ([]uint64, error) {
	if head == 0 {
		return nil, nil
	}
	fields, err := p.ReadWords(head, 3)
	if len(fields) < 3 {
		return nil, err
	}
	const priorityInheritance = 1 // a flag in each pointer
	entry, offset, pending := fields[0]&^priorityInheritance, fields[1], fields[2]&^priorityInheritance
	var words []uint64
	if pending != 0 {
		words = append(words, pending, pending+offset)
	}
	for n := 0; entry != head && n < robustListLimit; n++ {
		next, err := p.ReadWords(entry, 1)
		if words = append(words, entry, entry+offset); len(next) == 0 {
			return words, err
		}
		entry = next[0] &^ priorityInheritance
	}
	return words, nil
}
