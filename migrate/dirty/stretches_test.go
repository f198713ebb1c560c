package dirty

import (
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

func TestStretches(t *testing.T) {
	const mib = 1 << 20
	var vmas []procfs.VMA
	for i, name := range []string{"[heap]", "", "shared", "", "", "[vvar]", "[vdso]", "[stack]"} {
		vmas = append(vmas, procfs.VMA{Start: uint64(i+1) * mib, End: uint64(i+2) * mib, Name: name, Shared: name == "shared"})
	}
	vmas = append(vmas, procfs.VMA{Start: 0xffffffffff600000, End: 0xffffffffff601000, Name: "[vsyscall]"})
	want := []Range{{Start: lowestAddress, End: 3 * mib}, {Start: 4 * mib, End: 6 * mib}, {Start: 8 * mib, End: endOfAddresses}}
	if got := stretches(vmas); !slices.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
