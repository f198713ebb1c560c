package dirty

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// MariaDB reserves 8 TiB for its buffer pool.
func TestCutHugeReservation(t *testing.T) {
	whole := Range{Start: 1 << 30, End: 8 << 40}
	pieces, at := cut([]image.Mapping{{AddressRange: whole}}, 2), whole.Start
	for _, p := range pieces {
		if p.Start != at {
			t.Fatalf("a piece starts at %#x, want %#x", p.Start, at)
		}
		at = p.End
	}
	if at != whole.End || len(pieces) > 256 {
		t.Errorf("%d pieces end at %#x", len(pieces), at)
	}
}
