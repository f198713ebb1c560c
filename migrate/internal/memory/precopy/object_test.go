package precopy

import (
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/pageserver"
)

// sentObject returns shared memory that the destination holds in full, and its content.
func sentObject(t testing.TB, pages uint64) (*object, []byte) {
	t.Helper()
	fd, err := unix.MemfdCreate("object", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	o := &object{file: os.NewFile(uintptr(fd), "object"), hashes: newHashes(), size: pages * image.PageSize}
	t.Cleanup(func() { _ = o.file.Close() })
	content := make([]byte, o.size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	if _, err := o.file.Write(content); err != nil {
		t.Fatal(err)
	}
	if _, err := o.read([]pageserver.Range{{Pages: pages}}, content); err != nil {
		t.Fatal(err)
	}
	return o, content
}

// Every second page has one bit flipped, each at another offset.
func TestCompareFindsEveryByte(t *testing.T) {
	o, content := sentObject(t, 2*image.PageSize+1)
	var want addrset.Set
	for offset := range uint64(image.PageSize) {
		page := (2*offset + 1) * image.PageSize
		content[page+offset] ^= 1 << (offset % 8)
		want = want.AppendPage(page)
	}
	if _, err := o.file.WriteAt(content, 0); err != nil {
		t.Fatal(err)
	}
	got, err := o.compare(t.Context(), addrset.Set{{Start: image.PageSize, End: o.size}})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%d bytes differ, want %d; error: %v", got.Bytes(), want.Bytes(), err)
	}
}

func TestEstimateIncludesComparison(t *testing.T) {
	for _, tt := range []struct {
		name                     string
		tracked, newWriter, want bool
	}{
		{"tracked", true, false, false},
		{"tracked, with a new writer", true, true, true},
		{"writable through a descriptor", false, false, true},
	} {
		o, _ := sentObject(t, 64)
		o.told = tt.tracked
		for range 2 {
			if _, _, err := o.survey(t.Context(), stores{anywhere: tt.newWriter}, o.size, Lives{}, false); err != nil {
				t.Fatal(err)
			}
		}
		if got := (&Memory{objects: []*object{o}}).SharedComparisonTime(); got > 0 != tt.want {
			t.Errorf("%s: the estimate is %v", tt.name, got)
		}
	}
}

func BenchmarkCompare(b *testing.B) {
	o, _ := sentObject(b, 64<<10)
	b.SetBytes(int64(o.size))
	for b.Loop() {
		if got, err := o.compare(b.Context(), addrset.Set{{End: o.size}}); err != nil || len(got) > 0 {
			b.Fatal(got, err)
		}
	}
}
