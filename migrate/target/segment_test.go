package target

import (
	"os"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/parasite"
)

// The main thread stays with the main goroutine. It would not end with a test that has changed it, and by its
// namespaces the whole process is judged.
func init() { runtime.LockOSThread() }

// System V shared memory is in the plan, by which it is removed, before it is made, and only if it is ours.
func TestSegmentsOfOthers(t *testing.T) {
	runtime.LockOSThread() // and ends with its thread
	if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
		t.Fatal(err)
	}
	theirs, err := unix.SysvShmGet(unix.IPC_PRIVATE, 1, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	namespace, err := os.Open("/proc/thread-self/ns/ipc")
	if err != nil {
		t.Fatal(err)
	}
	defer namespace.Close()
	tracer := parasite.NewTracer()
	defer tracer.Close()
	if err := tracer.Do(func() error { return unix.Setns(int(namespace.Fd()), unix.CLONE_NEWIPC) }); err != nil {
		t.Fatal(err)
	}
	maker, err := tracer.Launch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = maker.Kill() }()
	var saved [][]int
	s := newShell(&reservation{config: Config{Save: func(p Plan) error {
		saved = append(saved, p.Segments)
		return nil
	}}})
	s.builder.processes = []*process{{Process: maker}}
	for _, o := range []image.Object{
		{Kind: image.ObjectSegment, ID: theirs, Bytes: 1},
		{Kind: image.ObjectSegment, ID: theirs + 1}, // the kernel refuses an empty one
	} {
		if _, err := s.makeObject(t.Context(), &o); err == nil || len(s.plan.Segments) > 0 {
			t.Errorf("making %+v: %v, planned are %v", o, err, s.plan.Segments)
		}
	}
	file, err := s.makeObject(t.Context(), &image.Object{Kind: image.ObjectSegment, ID: theirs + 2, Bytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if want := [][]int{{theirs + 1}, nil, {theirs + 2}}; !slices.EqualFunc(saved, want, slices.Equal) {
		t.Errorf("the plans are of %v instead of %v", saved, want)
	}
	if err := ipc.RemoveSegmentsOf(0, s.plan.Segments); err != nil {
		t.Error(err)
	}
	if _, err := unix.SysvShmCtl(theirs, unix.IPC_STAT, new(unix.SysvShmDesc)); err != nil {
		t.Errorf("that of others: %v", err)
	}
}
