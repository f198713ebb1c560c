package dirty

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// What a tracker is tried on stays a mapping of its own, whatever is mapped beside it.
func TestTriedStaysApart(t *testing.T) {
	var want []string
	for range 20 {
		memory, unmap, err := mapTried()
		if err != nil {
			t.Fatal(err)
		}
		defer unmap()
		want = append(want, fmt.Sprintf("%x-%x ", addressOf(memory), addressOf(memory)+uint64(len(memory))))
	}
	maps, err := os.ReadFile("/proc/self/maps")
	for _, mapping := range want {
		if !strings.Contains(string(maps), mapping) {
			t.Fatalf("there is no %s: %v\n%s", mapping, err, maps)
		}
	}
}
