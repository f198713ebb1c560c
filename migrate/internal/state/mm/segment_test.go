package mm

import (
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// The first segment of a host has no inode to tell it from anonymous memory by.
func TestFirstSegment(t *testing.T) {
	kindtest.OwnSegments(t)
	id, err := unix.SysvShmGet(unix.IPC_PRIVATE, 1, 0o600)
	if err != nil || id != 0 {
		t.Fatalf("the first is %d, %v", id, err)
	}
	memory, err := unix.SysvShmAttach(id, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := unix.SysvShmDetach(memory); err != nil {
			t.Error(err)
		}
	}()
	p := procfs.Process{PID: os.Getpid()}
	vmas, err := p.Maps()
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(vmas, func(v procfs.VMA) bool { return v.Start == kind.AddressOf(memory) })
	d := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
	defer d.Close()
	m, err := mapping(d, p, &vmas[at], "")
	if err != nil || len(d.Blockers) > 0 || m.Backing != image.BackingObject {
		t.Errorf("it is %+v, %v, %v", m, err, d.Blockers)
	}
}
