package dirty

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// reservationBytes is the size from which it pays to know that a mapping is empty.
const reservationBytes = 32 << 20

// EmptyMappings returns the large private mappings of a stopped process that hold no page, and
// whether each is new since the soft-dirty bits were cleared. It may leave any of them out.
//
// Reading pagemap takes time in proportion to the size of a mapping, and smaps in proportion
// to the resident memory, so smaps is read only if most of the address space is empty.
func EmptyMappings(pid int, mappings []image.Mapping) map[Range]bool {
	candidates := make(map[Range]bool)
	var size uint64
	for i := range mappings {
		if m := &mappings[i]; m.Private() && m.HugePage == 0 && m.Bytes() >= reservationBytes {
			candidates[m.AddressRange], size = true, size+m.Bytes()
		}
	}
	if size == 0 {
		return nil
	}
	proc := procfs.Process{PID: pid}
	if status, err := proc.Status(); err != nil || size < 4*(status.RSSBytes+status.SwapBytes) {
		return nil
	}
	smaps, err := proc.Read("smaps")
	if err != nil {
		return nil // the scan reports it
	}
	empty := parseEmpty(string(smaps), candidates, hasGuards())
	if len(empty) == 0 {
		return nil
	}
	// On Linux 6.1, smaps does not count a transparent huge page without access, which numa_maps does.
	nodes, err := proc.Read("numa_maps")
	if err != nil {
		return nil
	}
	without := withoutPages(string(nodes))
	maps.DeleteFunc(empty, func(r Range, _ bool) bool { return !without[r.Start] })
	return empty
}

// withoutPages returns the start addresses of the mappings for which numa_maps lists no page.
func withoutPages(numaMaps string) map[uint64]bool {
	starts := make(map[uint64]bool)
	for line := range strings.Lines(numaMaps) {
		address, rest, _ := strings.Cut(line, " ")
		if start, err := strconv.ParseUint(address, 16, 64); err == nil && !strings.Contains(rest, "kernelpagesize_kB=") {
			starts[start] = true
		}
	}
	return starts
}

// hasGuards reports whether the kernel has guard pages, which smaps does not count.
var hasGuards = sync.OnceValue(func() bool {
	a, err := NewUntracked(os.Getpid())
	if err != nil {
		return true
	}
	defer a.Close()
	return a.guards
})

func parseEmpty(smaps string, candidates map[Range]bool, guards bool) map[Range]bool {
	empty := make(map[Range]bool)
	var current Range
	var zeroCounters int
	for line := range strings.Lines(smaps) {
		name, value, _ := strings.Cut(line, " ")
		switch {
		case !strings.HasSuffix(name, ":"):
			current, zeroCounters = Range{}, 0
			_, _ = fmt.Sscanf(name, "%x-%x", &current.Start, &current.End) // or it is no candidate
		case !candidates[current]:
		case (name == "Rss:" || name == "Swap:") && strings.TrimSpace(value) == "0 kB":
			zeroCounters++
		case name == "VmFlags:" && zeroCounters == 2 && (!guards || !slices.ContainsFunc(strings.Fields(value), isAccess)):
			empty[current] = slices.Contains(strings.Fields(value), "sd")
		}
	}
	return empty
}

// isAccess reports whether a flag of smaps allows an access that a guard page would forbid, or announces one.
func isAccess(flag string) bool { return flag == "rd" || flag == "wr" || flag == "ex" || flag == "gu" }
