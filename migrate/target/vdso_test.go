package target_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// asIfBornElsewhere says of a process that it comes from a kernel with another vDSO, in which a function has a name that
// this one does not know.
func asIfBornElsewhere(t *testing.T, inventory []byte) []byte {
	t.Helper()
	m, err := image.Decode(inventory, nil)
	if err != nil {
		t.Fatal(err)
	}
	m.Host.VDSO.Digest[0]++
	m.Host.VDSO.Code = bytes.ReplaceAll(m.Host.VDSO.Code, []byte("__vdso_gettimeofday\x00"), []byte("__vdso_gettimeofyou\x00"))
	if inventory, err = m.Encode(); err != nil {
		t.Fatal(err)
	}
	return inventory
}

// vdsoOf is where a process has its kernel's.
func vdsoOf(t *testing.T, maps string) string {
	t.Helper()
	content, err := os.ReadFile(maps)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(content)) {
		if strings.HasSuffix(line, "[vdso]\n") {
			return strings.Fields(line)[0]
		}
	}
	t.Fatal("there is no vDSO")
	return ""
}

// moveElsewhere moves a process to where there is another vDSO.
func moveElsewhere(t *testing.T, host *source.Host, pid int) {
	t.Helper()
	was := vdsoOf(t, fmt.Sprintf("/proc/%d/maps", pid))
	options := migrate.Options{Verify: true}.WithDefaults()
	d := newDestination(t)
	d.reserve(asIfBornElsewhere(t, inventoryOf(t, host, pid, options)), options)
	d.take(host, pid, options, func() {})
	if is := vdsoOf(t, fmt.Sprintf("/proc/%d/root/proc/%d/maps", d.pid, pid)); is == was {
		t.Errorf("the kernel's vDSO is where the program's was, at %s", is)
	}
}

// TestOtherKernel moves programs that are in the vDSO most of the time, to where there is another one.
func TestOtherKernel(t *testing.T) {
	for _, args := range [][]string{{"gosched"}, {"memory", "-size", "64MiB", "-churn"}} {
		t.Run(args[0], func(t *testing.T) {
			host := newSource(t)
			w := startWorkload(t, args...)
			moveElsewhere(t, host, w.pid)
			w.ask()
		})
	}
	t.Run("clocks", func(t *testing.T) {
		python := needPython(t)
		host := newSource(t)
		dir := t.TempDir()
		pid := startProgram(t, filepath.Join(dir, "log"), python, "-c", clockProgram, dir)
		coming := func() bool { return beats(dir) > 2 }
		await(t, coming)
		moveElsewhere(t, host, pid)
		before := beats(dir)
		await(t, func() bool { return beats(dir) > before+2 })
	})
}

// clockProgram asks all clocks, by whatever function there is, in several processes, and ends if one goes back or is far from the others.
const clockProgram = `
import ctypes, os, sys, time
libc = ctypes.CDLL(None)
for _ in range(3):
    if os.fork() == 0:
        break
clocks = [time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC_RAW, 5, 6] # 5, 6: _COARSE
last, n = {}, 0
while True:
    for c in clocks:
        now = time.clock_gettime(c)
        if now < last.get(c, 0):
            sys.exit("clock %d went from %f back to %f" % (c, last[c], now))
        last[c] = now
    before = time.time() # the process can be stopped between any two calls
    for other in [time.clock_gettime(5), libc.time(None)]:
        if not before - 1.1 <= other <= time.time():
            sys.exit("one clock says %f, another %f" % (time.time(), other))
    time.clock_getres(1), libc.sched_getcpu()
    n += 1
    if n % 1000 == 0:
        with open(sys.argv[1] + "/new%d" % os.getpid(), "w") as f:
            f.write(str(n // 1000))
        os.rename(f.name, sys.argv[1] + "/beats")
`

// TestDroppable moves a program with memory that the kernel may empty at any time, as that in which the vDSO makes random numbers.
func TestDroppable(t *testing.T) {
	python := needPython(t)
	host := newSource(t)
	dir := t.TempDir()
	pid := startProgram(t, filepath.Join(dir, "log"), python, "-c", droppableProgram, dir)
	await(t, func() bool { return beats(dir) > 0 })
	move(t, host, pid, migrate.Options{Verify: true}.WithDefaults())
	if err := os.WriteFile(filepath.Join(dir, "moved"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, func() bool { return beats(dir) > 1 })
}

const droppableProgram = `
import ctypes, os, sys, time
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
size = 1 << 16
at = libc.mmap(None, ctypes.c_size_t(size), 3, 0x08 | 0x20, -1, ctypes.c_size_t(0)) # MAP_DROPPABLE, MAP_ANONYMOUS
def beat(n):
    with open(sys.argv[1] + "/new", "w") as f:
        f.write(str(n))
    os.rename(f.name, sys.argv[1] + "/beats")
if at == ctypes.c_void_p(-1).value: # before Linux 6.11
    at = None
else:
    ctypes.memset(at, 7, size)
beat(1)
while not os.path.exists(sys.argv[1] + "/moved"):
    time.sleep(0.01)
if at:
    if ctypes.string_at(at, size) != bytes(size):
        sys.exit("there is something in it")
    inside = False
    for line in open("/proc/self/smaps"):
        first = line.split()[0]
        if "-" in first:
            start, end = (int(x, 16) for x in first.split("-"))
            inside = start <= at < end
        if inside and first == "VmFlags:" and not {"dp", "wf"} <= set(line.split()):
            sys.exit("it is other memory now: " + line)
    ctypes.memset(at, 8, size)
beat(2)
time.sleep(3600)
`
