package ipc

import (
	"math"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// TestCheckSegment has System V shared memory here that would come.
func TestCheckSegment(t *testing.T) {
	const key = 0x70616766
	id, err := unix.SysvShmGet(key, 1, unix.IPC_CREAT|unix.IPC_EXCL|0o600)
	if err != nil {
		t.Fatal(err)
	}
	remove := func() {
		if err := RemoveSegments([]int{id}); err != nil {
			t.Error(err)
		}
	}
	defer remove()
	for _, tt := range []struct {
		o    image.Object
		code migrate.Code
	}{
		{image.Object{ID: id}, migrate.CodeIPC},
		{image.Object{ID: id ^ 1<<20}, migrate.CodeIPC}, // in the same place
		{image.Object{ID: math.MaxInt32, Key: key}, migrate.CodeIPC},
		{image.Object{ID: math.MaxInt32, Key: unix.IPC_PRIVATE}, ""},
	} {
		c := &kind.Check{Findings: &kind.Findings{}}
		CheckSegment(c, &tt.o)
		kindtest.OnlyBlocker(t, c.Blockers, tt.code, " already ")
	}
	remove()
	c := &kind.Check{Findings: &kind.Findings{}}
	CheckSegment(c, &image.Object{ID: id, Key: key})
	kindtest.OnlyBlocker(t, c.Blockers, "", "")
}
