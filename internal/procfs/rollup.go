package procfs

import (
	"fmt"
	"strconv"
	"strings"
)

// A Rollup is how much memory and swap the private pages of a process take up, in bytes.
type Rollup struct {
	Own   uint64 // those that nobody else has
	Share uint64 // all, each divided by the number of those who have it
}

// Rollup adds the pages up (/proc/PID/smaps_rollup). The kernel walks the page tables for that.
func (p Process) Rollup() (Rollup, error) {
	data, err := p.Read("smaps_rollup")
	if err != nil {
		return Rollup{}, err
	}
	return parseRollup(string(data))
}

func parseRollup(text string) (r Rollup, err error) {
	values := make(map[string]uint64)
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, ":")
		switch name {
		case "Pss_Anon", "Private_Dirty", "SwapPss":
			if values[name], err = strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 53); err != nil {
				return r, fmt.Errorf("parsing smaps_rollup: line %q: %w", line, err)
			}
		}
	}
	if len(values) != 3 {
		return r, fmt.Errorf("parsing smaps_rollup: found %d of 3 fields", len(values))
	}
	return Rollup{Own: (values["Private_Dirty"] + values["SwapPss"]) << 10, Share: (values["Pss_Anon"] + values["SwapPss"]) << 10}, nil
}
