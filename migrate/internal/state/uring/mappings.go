package uring

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/parasite"
)

// mapRings maps a process's rings at their old addresses. Since Linux 6.5, mmap(2) and mremap(2)
// refuse any address for a ring, so all other free address space is reserved meanwhile.
func mapRings(r *kind.ProcessRestore) error {
	mem := &r.Process.Memory
	if len(mem.Rings) == 0 {
		return nil
	}
	free, err := freeRanges(r.Process.PID)
	if err != nil {
		return err
	}
	s := r.Script()
	for _, gap := range free {
		s.Call(unix.SYS_MMAP, uintptr(gap.Start), uintptr(gap.Bytes()), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE|unix.MAP_FIXED_NOREPLACE, ^uintptr(0), 0)
	}
	if err := s.Run(); err != nil {
		return fmt.Errorf("reserving address space: %w", err)
	}
	for _, v := range mem.Rings {
		if len(addrset.Set{v.AddressRange}.Without(free)) > 0 {
			return fmt.Errorf("address %#x is in use", v.Start)
		}
		if err := mapRing(r, v); err != nil {
			return err
		}
		free = free.Without(addrset.Set{v.AddressRange})
	}
	for _, gap := range free {
		s.Call(unix.SYS_MUNMAP, uintptr(gap.Start), uintptr(gap.Bytes()))
	}
	if mem.LockFuture != 0 { // postponed, as it would apply to the reservations
		s.Call(unix.SYS_MLOCKALL, uintptr(mem.LockFuture))
	}
	return s.Run()
}

func mapRing(r *kind.ProcessRestore, v image.RingMapping) error {
	fd := restoreOf(r).spares[r.Process.PID][v.File]
	start, size := uintptr(v.Start), uintptr(v.Bytes())
	b := r.Batch()
	b.Call(unix.SYS_MUNMAP, start, size)
	mapped := b.Call(unix.SYS_MMAP, 0, size, uintptr(v.Prot), unix.MAP_SHARED, fd, uintptr(v.Offset))
	advise(b, v)
	if err := b.RunAll(r.Ctx); err != nil {
		return err
	}
	if got, _ := b.Result(mapped); got != start {
		return fmt.Errorf("the kernel chose address %#x instead of %#x", got, start)
	}
	return nil
}

func advise(b *parasite.Batch, v image.RingMapping) {
	if v.Flags&image.FlagDontFork != 0 {
		b.Call(unix.SYS_MADVISE, uintptr(v.Start), uintptr(v.Bytes()), unix.MADV_DONTFORK)
	}
	if v.Flags&image.FlagDontDump != 0 {
		b.Call(unix.SYS_MADVISE, uintptr(v.Start), uintptr(v.Bytes()), unix.MADV_DONTDUMP)
	}
}

// freeRanges returns the addresses that mmap(2) could choose in a process.
func freeRanges(pid int) (addrset.Set, error) {
	const endOfUserSpace = 1<<47 - image.PageSize // DEFAULT_MAP_WINDOW
	vmas, err := procfs.Process{PID: pid}.Maps()
	if err != nil {
		return nil, err
	}
	used := make([]image.AddressRange, len(vmas))
	for i := range vmas {
		used[i] = image.AddressRange{Start: vmas[i].Start, End: vmas[i].End}
	}
	lowest := uint64(max(sysctl("vm/mmap_min_addr"), 1)+image.PageSize-1) &^ (image.PageSize - 1)
	return addrset.Set{{Start: lowest, End: endOfUserSpace}}.Without(addrset.Union(used)), nil
}
