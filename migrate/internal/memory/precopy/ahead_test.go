package precopy

import (
	"context"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// freshTracker reports every mapping that it is asked about as fresh.
type freshTracker struct{ dirty.Tracker }

func (freshTracker) Final(_ context.Context, mappings []image.Mapping) ([]dirty.Changes, error) {
	all := make([]dirty.Changes, len(mappings))
	for i := range mappings {
		all[i].Fresh = []dirty.Range{mappings[i].AddressRange}
	}
	return all, nil
}

func TestScanAheadCoversOnlyEqualMappings(t *testing.T) {
	pages := func(first, end uint64, prot int) image.Mapping {
		return image.Mapping{AddressRange: dirty.Range{Start: first * image.PageSize, End: end * image.PageSize}, Prot: prot}
	}
	earlier := []image.Mapping{pages(1, 2, unix.PROT_READ), pages(3, 4, unix.PROT_READ), pages(5, 6, unix.PROT_READ), pages(7, 8, unix.PROT_READ), pages(11, 12, unix.PROT_READ)}
	final := []image.Mapping{earlier[0], pages(3, 5, unix.PROT_READ), pages(5, 6, unix.PROT_WRITE), pages(9, 10, unix.PROT_READ), earlier[4]}
	ahead := scan{mappings: earlier}
	for _, m := range earlier {
		ahead.changes = append(ahead.changes, dirty.Changes{Content: []dirty.Range{m.AddressRange}})
	}
	rescanned, _ := freshTracker{}.Final(t.Context(), final)

	memory := New(Config{})
	p := memory.processes(tracee.Tree{{Tracker: freshTracker{}}})[0]
	for _, test := range []struct {
		name    string
		prepare func()
		want    []dirty.Changes
	}{
		{"ahead", func() { p.ahead = ahead }, []dirty.Changes{ahead.changes[0], rescanned[1], rescanned[2], rescanned[3], ahead.changes[4]}},
		{"used once", func() {}, rescanned},
		{"discarded", func() { p.ahead = ahead; memory.DiscardAhead() }, rescanned},
	} {
		test.prepare()
		got, err := p.scanFinal(t.Context(), final, false, nil)
		if diff := cmp.Diff(test.want, got); err != nil || diff != "" {
			t.Errorf("%s: %v (-want +got):\n%s", test.name, err, diff)
		}
	}
}
