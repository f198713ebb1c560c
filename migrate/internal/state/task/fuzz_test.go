package task

import (
	"slices"
	"strings"
	"testing"
)

func FuzzParseCPUInfo(f *testing.F) {
	f.Add("processor\t: 0\nvendor_id\t: GenuineIntel\ncpu family\t: 6\nflags\t\t: fpu vme de fpu\nbugs\t\t: x\n\nprocessor\t: 1\nflags\t\t: other\n")
	f.Fuzz(func(t *testing.T, text string) {
		vendor, flags := parseCPUInfo(text)
		if !slices.IsSorted(flags) || len(slices.Compact(slices.Clone(flags))) != len(flags) {
			t.Errorf("%q: flags %q", text, flags)
		}
		again, same := parseCPUInfo("vendor_id\t: " + vendor + "\nflags\t\t: " + strings.Join(flags, " ") + "\n")
		if again != vendor || !slices.Equal(same, flags) {
			t.Errorf("%q: %q %q, and written again %q %q", text, vendor, flags, again, same)
		}
	})
}
