package precopy

import (
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
)

func TestUnsentHoles(t *testing.T) {
	const mib, page = 1 << 20, image.PageSize
	o, _ := sentObject(t, 1)
	// The destination holds a page at 40 MiB that has since become a hole.
	o.size, o.sent = 64*mib, addrset.Set{{End: page}, {Start: 40 * mib, End: 40*mib + page}}
	if err := o.file.Truncate(int64(o.size)); err != nil {
		t.Fatal(err)
	}
	for _, at := range []int64{page, 8*mib + 5, 8*mib + 3*page, 64*mib - 1} {
		if _, err := o.file.WriteAt([]byte{1}, at); err != nil {
			t.Fatal(err)
		}
	}
	want := addrset.Set{{Start: 2 * page, End: 8 * mib}, {Start: 8*mib + 4*page, End: 40 * mib}, {Start: 40*mib + page, End: 64*mib - page}}
	if got := o.unsentHoles(); !slices.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
	if err := o.file.Close(); err != nil {
		t.Fatal(err)
	}
	if got := o.unsentHoles(); got != nil {
		t.Errorf("a closed object has the holes %x", got)
	}
}
