package uring

import (
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A kernel upgrade may leave no host with the source's layout, so the hint must offer another remedy.
func TestCheckOtherLayout(t *testing.T) {
	shape := image.RingShape{SQEntries: 4, CQEntries: 8}
	q, err := newQueue(shape)
	if err != nil {
		testenv.Missing(t, err)
	}
	defer q.Close()
	ring := &image.Ring{RingShape: shape, Offsets: q.offsets}
	ring.Offsets.CQEs += 256
	c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{
		Files:     []image.File{{Ring: ring}},
		Processes: []image.Process{{PID: 7, Threads: make([]image.Thread, 1), Descriptors: []image.Descriptor{{FD: 3}}}},
	}}
	checkRing(c, &c.Image.Files[0])
	if len(c.Blockers) == 0 || !strings.Contains(c.Blockers[0].String(), "layout") || !strings.Contains(c.Blockers[0].Hint, withoutRing) {
		t.Errorf("blockers: %v", c.Blockers)
	}
}
