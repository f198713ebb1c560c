package target

import "testing"

// An image can name more ids than a host has. To go through all again for each would take hours.
func TestNoMoreIDs(t *testing.T) {
	n := &privateIDs{host: make(map[int]int), own: make(map[int]int), end: 1 << 15}
	for own := range 1 << 20 {
		if n.hostOf(2 + own); n.tried > n.end {
			t.Fatalf("%d of %d were tried", n.tried, n.end)
		}
	}
	if len(n.host) > n.end {
		t.Errorf("%d are remembered", len(n.host))
	}
}
