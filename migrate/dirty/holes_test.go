package dirty

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestSkipHoles(t *testing.T) {
	testenv.Feature(t, 6, 7, tryAsync())
	memory := mmap(t, 2048, readWrite, unix.MAP_SHARED|unix.MAP_ANONYMOUS, -1)
	m := mapping(memory)
	m.Shared, m.Backing, m.Flags = true, image.BackingObject, image.FlagMayWrite
	tracker := newTracker(t, KindAsync).(*Async)
	newReplica(t, tracker).collect(m)
	for _, page := range []int{99, 700, 1500} {
		memory[page*image.PageSize] = 1
	}
	for _, tt := range []struct {
		holes []Range
		want  []int
	}{
		{[]Range{{Start: m.Start + 100*image.PageSize, End: m.Start + 1500*image.PageSize}}, []int{99, 1500}},
		{nil, []int{99, 700, 1500}},
	} {
		tracker.SkipHoles(tt.holes)
		changes, err := tracker.Final(t.Context(), []image.Mapping{m})
		if err != nil {
			t.Fatal(err)
		}
		if got := pagesOf(changes[0].Content, m.Start); !slices.Equal(got, tt.want) {
			t.Errorf("without %v: pages %v, want %v", tt.holes, got, tt.want)
		}
	}
}
