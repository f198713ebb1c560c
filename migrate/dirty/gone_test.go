package dirty

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// TestTablesThatVanish: pages go together with their page table (CONFIG_PT_RECLAIM, or as the mapping is short for a moment).
func TestTablesThatVanish(t *testing.T) {
	for name, lose := range map[string]func(*testing.T, []byte){
		"madvise": func(t *testing.T, memory []byte) {
			if err := unix.Madvise(memory, unix.MADV_DONTNEED); err != nil {
				t.Fatal(err)
			}
		},
		"shrunk and grown": func(t *testing.T, memory []byte) {
			r := mapping(memory).AddressRange
			if err := resize(r, 1); err != nil {
				t.Fatal(err)
			}
			if err := resize(Range{Start: r.Start, End: r.Start + image.PageSize}, len(memory)/image.PageSize); err != nil {
				t.Skip("something else is there by now:", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEachTracker(t, func(t *testing.T, new func(t *testing.T) Tracker) {
				for rounds := range 2 {
					memory := anonymous(t, 3*tableBytes/image.PageSize)
					_ = unix.Madvise(memory, unix.MADV_NOHUGEPAGE) // a kernel without has none
					m, r := mapping(memory), newReplica(t, new(t))
					fill(memory, 1)
					r.collect(m)
					lose(t, memory)
					for range rounds {
						r.collect(m)
					}
					r.finish(m)
				}
			})
		})
	}
}
