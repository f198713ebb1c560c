package parasite_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/parasite/parasitetest"
)

// TestLeaveVDSO has threads leave the vDSO, in which they are most of the time.
func TestLeaveVDSO(t *testing.T) {
	v, tracer, p := seize(t, parasitetest.Punctual)
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", v.PID))
	if err != nil {
		t.Fatal(err)
	}
	var start, end uintptr
	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(line, "[vdso]\n") {
			if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err != nil {
				t.Fatal(err)
			}
		}
	}
	inside := func(tid int) bool {
		at := uintptr(p.Thread(tid).Registers().Rip)
		return start <= at && at < end
	}
	left, enough := 0, 500
	if testing.Short() {
		enough = 30
	}
	for stops := 0; stops < 1000 && left < enough; stops++ {
		if p, err = tracer.Seize(v.PID); err != nil {
			t.Fatal(err)
		}
		stopAll(t, p)
		for _, tid := range p.ThreadIDs() {
			if !inside(tid) {
				continue
			}
			if err := p.Thread(tid).LeaveVDSO(t.Context(), start, end); err != nil {
				t.Fatal(err)
			}
			if inside(tid) {
				t.Fatalf("thread %d is still there", tid)
			}
			left++
		}
		detach(t, p)
	}
	if left == 0 {
		t.Error("no thread was ever there")
	}
	t.Logf("%d threads have left", left)
	finish(t, v)
}

// TestReturnsTo looks for the frame of a signal that has interrupted code.
func TestReturnsTo(t *testing.T) {
	stack := make([]byte, 8*100)
	put := func(at int, words ...uint64) {
		for i, w := range words {
			binary.LittleEndian.PutUint64(stack[8*(at+i):], w)
		}
	}
	put(10, 0x7000, 0x246, 0x7010)        // a pointer to that code
	put(50, 0x5000, 0x246, 0x2b<<48|0x33) // a frame of a signal elsewhere
	if parasite.ReturnsTo(stack, 0x7000, 0x8000) || parasite.ReturnsTo(nil, 0x7000, 0x8000) {
		t.Error("there is none")
	}
	put(70, 0x7ffc, 0x246, 0x2b<<48|0x33)
	if !parasite.ReturnsTo(stack, 0x7000, 0x8000) {
		t.Error("it is not found")
	}
}
