package source

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// moveFamily moves a program with 16 MiB of memory, which has children, into a replica, and returns how many MiB have crossed.
func moveFamily(t *testing.T, program string) (*replica, uint64) {
	t.Helper()
	h := newHost(t)
	parent := startHolder(t, `
size = 16 << 20
memory = mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
memory.write(os.urandom(size))
def child(step):
	r, w = os.pipe()
	if os.fork() == 0:
		os.close(3)
		for page in range(0, size, step * 4096):
			memory[page] = 1
		os.write(w, b"x")
		while True:
			signal.pause()
	os.read(r, 1)
`+program, nil).Process.Pid
	children, err := procfs.Process{PID: parent}.Children()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, pid := range children {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	})
	m := start(t, h, parent, migrate.Options{})
	r := newReplica()
	if err := m.Run(t.Context(), r.connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	r.compare(t)
	return r, m.Measured().Bytes >> 20
}

// What a child has in common with its parent since it was forked crosses once.
func TestForkedMemoryCrossesOnce(t *testing.T) {
	_, crossed := moveFamily(t, "child(16)\n")
	if crossed > 28 {
		t.Errorf("%d MiB have crossed", crossed)
	}
}

// So does what children have in common, and their parent not any more.
func TestSiblingsMemoryCrossesOnce(t *testing.T) {
	_, crossed := moveFamily(t, `
for step in 16, 32, 64, 64, 64:
	child(step)
memory[:size // 2] = os.urandom(size // 2)
`)
	if crossed > 60 {
		t.Errorf("%d MiB have crossed", crossed)
	}
}
