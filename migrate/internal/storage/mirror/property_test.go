package mirror

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

var seeds = flag.Int("seeds", 0, "number of seeds for TestRandomOperations")

// A mutator applies random operations to a tree. Many fail, which changes nothing.
type mutator struct {
	*rand.Rand
	top string
}

func (m *mutator) dir() string {
	path := m.top
	for range m.IntN(3) {
		path += "/" + []string{"d", "e"}[m.IntN(2)]
	}
	return path
}

func (m *mutator) subdir() string { return m.dir() + "/" + []string{"d", "e"}[m.IntN(2)] }
func (m *mutator) file() string   { return m.dir() + "/" + []string{"a", "b", "\xff"}[m.IntN(3)] }

func (m *mutator) step() {
	path := m.file()
	if m.IntN(6) == 0 {
		path = m.subdir()
	}
	switch m.IntN(30) {
	case 0, 1, 2:
		_ = os.Mkdir(m.subdir(), 0o755)
	case 3:
		_ = unix.Rename(m.subdir(), m.subdir())
	case 4:
		_ = unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, m.subdir(), unix.RENAME_EXCHANGE)
	case 5:
		_ = unix.Rename(path, m.file())
	case 6, 7:
		_ = os.RemoveAll(path)
	case 8:
		_ = os.Link(path, m.file())
	case 9:
		_ = os.Symlink(fmt.Sprint("nowhere/", m.Int()), path)
	case 10:
		_ = os.Chmod(path, os.FileMode(m.IntN(0o1000)))
	case 11:
		_ = os.Lchown(path, m.IntN(3), m.IntN(3))
	case 12:
		_ = unix.Lsetxattr(path, "trusted.x", fmt.Append(nil, m.IntN(100)), 0)
	case 13:
		_ = os.Truncate(path, m.Int64N(200_000))
	default:
		flags := []int{0, 0, 0, 0, unix.O_APPEND, unix.O_TRUNC}[m.IntN(6)]
		if fd, err := unix.Open(m.file(), unix.O_RDWR|unix.O_CREAT|unix.O_NOFOLLOW|flags, 0o644); err == nil {
			m.modify(fd)
			unix.Close(fd)
		}
	}
}

func (m *mutator) modify(fd int) {
	at, data := m.Int64N(200_000), slices.Repeat([]byte{byte(m.IntN(4))}, 1+m.IntN(20_000))
	switch m.IntN(10) {
	case 0:
		_ = unix.Ftruncate(fd, at)
	case 1:
		_ = unix.Fallocate(fd, 0, at, int64(len(data)))
	case 2:
		_ = unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, int64(len(data)))
	case 3:
		_ = unix.Fallocate(fd, unix.FALLOC_FL_COLLAPSE_RANGE, at&^4095, 8192)
	case 4:
		_, _ = unix.Seek(fd, at, unix.SEEK_SET)
		_, _ = unix.Writev(fd, [][]byte{data, data})
	case 5:
		_, _ = unix.CopyFileRange(fd, new(int64), fd, &at, len(data), 0)
	case 6:
		if size, _ := unix.Seek(fd, 0, unix.SEEK_END); size > at {
			if memory, err := unix.Mmap(fd, at&^4095, 1, unix.PROT_WRITE, unix.MAP_SHARED); err == nil {
				memory[0]++
				_ = unix.Munmap(memory)
			}
		}
	default:
		_, _ = unix.Pwrite(fd, data, at)
	}
}

// The tree changes during and between the rounds. Set TMPDIR to test another file system.
func TestRandomOperations(t *testing.T) {
	for name, below := range map[string]string{"disk": os.TempDir(), "tmpfs": "/dev/shm"} {
		for _, trackers := range []string{"writes+names", "names", "writes", "none"} {
			for seed := range uint64(max(*seeds, testenv.Size(1, 10))) {
				t.Run(fmt.Sprint(name, "/", trackers, "/", seed), func(t *testing.T) {
					p := newPair(t, below, trackers)
					m := &mutator{rand.New(rand.NewPCG(seed, 0)), p.source}
					for range 25 {
						var running sync.WaitGroup
						running.Go(func() {
							for range m.IntN(60) {
								m.step()
							}
						})
						p.round(false)
						if running.Wait(); m.IntN(3) == 0 && !t.Failed() {
							p.round(true)
							p.mustBeEqual()
						}
					}
				})
			}
		}
	}
}
