package tracee

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// UnmapScratch unmaps, inside the stopped process, memory of ours that another
// agent has left there. A program that was executed since may have its own in that place.
func (p *Process) UnmapScratch(ctx context.Context, scratch *parasite.Scratch) error {
	if scratch == nil || !p.Stopped.HasScratch(*scratch) {
		return nil
	}
	vmas, err := procfs.Process{PID: p.PID}.Maps()
	if err != nil {
		return err
	}
	// The kernel may have joined it with memory of the program's.
	there := func(ours image.AddressRange, protection int) bool {
		return slices.ContainsFunc(vmas, func(v procfs.VMA) bool {
			return v.Start <= ours.Start && ours.End <= v.End && v.Prot == protection && !v.Shared && v.Name == ""
		})
	}
	all := ScratchRanges(scratch)
	code, data := all[0], all[1]
	if !there(code, unix.PROT_READ|unix.PROT_EXEC) { // it is mapped first and unmapped last: the data there is the program's
		return nil
	}
	ranges := []image.AddressRange{code}
	if there(data, unix.PROT_READ|unix.PROT_WRITE) {
		ranges = []image.AddressRange{data, code}
	}
	for _, ours := range ranges {
		if _, err := p.Stopped.First().Syscall(ctx, unix.SYS_MUNMAP, uintptr(ours.Start), uintptr(ours.Bytes())); err != nil {
			return fmt.Errorf("unmapping memory at %#x in process %d: %w", ours.Start, p.PID, err)
		}
	}
	return nil
}

// ScratchRanges returns the code and the data range of scratch memory.
func ScratchRanges(s *parasite.Scratch) []image.AddressRange {
	code, data := uint64(s.Code), uint64(s.Data)
	return []image.AddressRange{
		{Start: code, End: code + image.PageSize},
		{Start: data, End: data + parasite.ScratchBytes - image.PageSize},
	}
}
