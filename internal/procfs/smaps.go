package procfs

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/internal/vmflags"
)

// VMFlags are the two-letter words behind "VmFlags:" in /proc/PID/smaps.
type VMFlags string

// Has reports whether the words contain flag.
func (f VMFlags) Has(flag string) bool {
	for word := range strings.FieldsSeq(string(f)) {
		if word == flag {
			return true
		}
	}
	return false
}

// restorable maps the words to what an image carries. The words lf, um and uw
// do not appear: the first has no word of its own, the others are our own
// dirty tracking.
var restorable = map[string]vmflags.Flags{
	"gd": vmflags.GrowsDown,
	"lo": vmflags.Locked,
	"lf": vmflags.LockOnFault,
	"sr": vmflags.Sequential,
	"rr": vmflags.Random,
	"dc": vmflags.DontFork,
	"dd": vmflags.DontDump,
	"wf": vmflags.WipeOnFork,
	"hg": vmflags.HugePage,
	"nh": vmflags.NoHugePage,
	"mg": vmflags.Mergeable,
	"nr": vmflags.NoReserve,
	"mw": vmflags.MayWrite,
	"sl": vmflags.Sealed,
	"dp": vmflags.Droppable,
}

// Image is what of the flags a moved process gets back.
func (f VMFlags) Image() vmflags.Flags {
	var flags vmflags.Flags
	for word := range strings.FieldsSeq(string(f)) {
		flags |= restorable[word]
	}
	return flags
}

// keyWord begins a word of ours for the protection key of a mapping (pkeys(7)), which is among the kernel's flags.
const keyWord = " key="

// Key is the mapping's protection key; 0: that of all others.
func (f VMFlags) Key() int {
	_, text, ok := strings.Cut(string(f), string(keyWord))
	if !ok {
		return 0
	}
	text, _, _ = strings.Cut(text, " ")
	key, _ := strconv.Atoi(text) // the kernel's word
	return key
}

// ParseSmaps takes the flags of each mapping, by its start, out of
// /proc/PID/smaps.
func ParseSmaps(data []byte) (map[uint64]VMFlags, error) {
	all := make(map[uint64]VMFlags)
	var current *VMA
	key := ""
	for line := range strings.Lines(string(data)) {
		line = strings.TrimSuffix(line, "\n")
		name, value, isField := strings.Cut(line, ":")
		// A field's name is one word; a mapping's line has a range in front.
		if !isField || strings.ContainsAny(name, " -") {
			v, err := parseVMA(line)
			if err != nil {
				return nil, fmt.Errorf("parsing smaps: line %q: %w", line, err)
			}
			current = &v
			continue
		}
		if current == nil {
			return nil, fmt.Errorf("parsing smaps: line %q before any mapping", line)
		}
		switch name {
		case "ProtectionKey": // before the flags, if the processor has them
			key = strings.TrimSpace(value)
		case "VmFlags":
			all[current.Start] = VMFlags(strings.TrimSpace(value))
			if key != "" && key != "0" {
				all[current.Start] += keyWord + VMFlags(key)
			}
			key = ""
		}
	}
	return all, nil
}

// MapsWithFlag returns the mappings that have a flag, from one pass over /proc/PID/smaps.
func (p Process) MapsWithFlag(flag string) ([]VMA, error) {
	return read(p, "smaps", func(data []byte) (found []VMA, err error) {
		var header string
		for line := range strings.Lines(string(data)) {
			switch name, value, _ := strings.Cut(line, ":"); {
			case strings.ContainsAny(name, " -"):
				header = line
			case name == "VmFlags" && VMFlags(value).Has(flag):
				v, err := parseVMA(strings.TrimSuffix(header, "\n"))
				if err != nil {
					return nil, fmt.Errorf("parsing smaps: line %q: %w", header, err)
				}
				found = append(found, v)
			}
		}
		return found, nil
	})
}

// PolicySuffix ends the flags of a mapping that has a memory policy. It is added
// by kstate.FlagReader; smaps does not show policies.
const PolicySuffix = " policy"

// HasPolicy reports whether the mapping has a memory policy.
func (f VMFlags) HasPolicy() bool { return strings.HasSuffix(string(f), PolicySuffix) }
