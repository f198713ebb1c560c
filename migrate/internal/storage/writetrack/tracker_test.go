package writetrack

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
)

func TestTracker(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	tracker, err := Start([]string{testenv.Cgroup(t)})
	testenv.Feature(t, 6, 1, err)
	defer tracker.Close()
	file, err := os.CreateTemp("/dev/shm", filepath.Base(t.Name()))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fd := int(file.Fd())
	var st unix.Statx_t
	if err := errors.Join(os.Remove(file.Name()), unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_MNT_ID, &st)); err != nil {
		t.Fatal(err)
	}
	key, ok := tracker.Watch(st.Mnt_id, st.Ino, file.Name())
	if !ok {
		testenv.Feature(t, 6, 1, errors.New("tmpfs is not traced"))
	}
	expect := func(what string, err error, written, mapped extent.Set) {
		t.Helper()
		changes, takeErr := tracker.Take()
		if err := errors.Join(err, takeErr); err != nil {
			t.Fatal(what, err)
		}
		if changes.LostWrites {
			t.Errorf("%s: events were lost", what)
		}
		if c := changes.Files[key]; c == nil || !slices.Equal(c.Written.Set(), written) || !slices.Equal(c.Mapped.Set(), mapped) {
			t.Errorf("%s: got %+v, want %v written and %v mapped", what, c, written, mapped)
		}
	}
	_, err = file.WriteAt([]byte("ab"), 8191)
	expect("write", err, extent.Of(8191, 8193), nil)
	expect("fallocate", unix.Fallocate(fd, 0, 1<<20, 4096), extent.Of(1<<20, 1<<20+1), nil)
	expect("truncate", file.Truncate(50_000), extent.Of(50_000, extent.Max), nil)
	_, _ = file.Seek(20_000, 0)
	_, err = file.WriteString("at the position")
	expect("sequential write", err, extent.Of(20_000, 20_001), nil)
	expect("O_TRUNC", os.WriteFile(fmt.Sprint("/proc/self/fd/", fd), nil, 0), extent.Of(0, extent.Max), nil)
	memory, err := unix.Mmap(fd, 4096, 8192, unix.PROT_READ, unix.MAP_SHARED)
	expect("mmap", errors.Join(err, unix.Munmap(memory)), nil, extent.Of(4096, 12288))

	tracker.mu.Lock() // nothing drains the ring
	for range ringBytes / eventBytes {
		_, err = file.WriteAt([]byte("x"), 0)
	}
	tracker.mu.Unlock()
	if changes, takeErr := tracker.Take(); err != nil || takeErr != nil || !changes.LostWrites {
		t.Errorf("an overflow was not reported: %v, %v", err, takeErr)
	}
}
