package target_test

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// Processes that keep writing to shared anonymous memory, and dropping it from their page tables, migrate
// with all of it: --verify would find a missed write.
func TestMoveBusySharedMemory(t *testing.T) {
	const script = `
import ctypes, mmap, os, random, time
memory = mmap.mmap(-1, 16 << 20)
memory.write(b"x" * len(memory))
if os.fork() == 0:
    ctypes.CDLL(None).prctl(1, 9)  # PR_SET_PDEATHSIG
else:
    print("ready")
while True:
    for _ in range(20):
        memory[random.randrange(len(memory))] = random.randrange(256)
    memory.madvise(mmap.MADV_DONTNEED, random.randrange(4) << 22, random.choice([1 << 12, 1 << 22]))
    time.sleep(0.002)
`
	host := newSource(t)
	pid, _ := startScript(t, script)
	arrived := move(t, host, pid, migrate.Options{Verify: true}.WithDefaults()).arrived(pid)
	if tree := treeOf(t, arrived); len(tree) != 2 {
		t.Errorf("processes %v have arrived, want two", tree)
	}
}
