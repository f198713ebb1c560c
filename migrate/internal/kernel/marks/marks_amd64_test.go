package marks

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// childProgram makes one system call for each line of its input and prints the result. It is not a Go
// program because the Go runtime makes calls of its own.
//
// Its seccomp filter fails every call whose sixth argument is argv[1]. Such a call has no effect but still
// passes the tracepoint, so that a test can try every number.
const childProgram = `
import ctypes, mmap, os, queue, signal, struct, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
address = lambda b: ctypes.addressof(ctypes.c_char.from_buffer(b))

def main(*args):
    result = libc.syscall(*map(ctypes.c_long, args))
    return -ctypes.get_errno() if result == -1 else result

def work():
    while True:
        times, args = jobs.get()
        for _ in range(times): result = main(*args)
        results.put(result)

def threads(count, times, *args):
    for _ in range(count): jobs.put((times, args))
    return min(results.get() for _ in range(count))

code = mmap.mmap(-1, 4096, prot=7)
code.write(b"\x89\xf8\xcd\x80\xc3") # mov eax, edi; int 0x80; ret
i386 = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int)(address(code))

handled = []
signal.signal(signal.SIGUSR1, lambda *_: handled.append(1))
def handler():
    main(234, os.getpid(), os.getpid(), signal.SIGUSR1)
    return len(handled)

jobs, results = queue.SimpleQueue(), queue.SimpleQueue()
for _ in range(8): threading.Thread(target=work, daemon=True).start()
threads(64, 100, 39, 0, 0, 0, 0, 0, 0) # the allocators map their memory now

rules = bytearray(struct.pack("HBBI" * 4, 0x20, 0, 0, 56, 0x15, 0, 1, int(sys.argv[1]), 6, 0, 0, 0x50000 | int(sys.argv[2]), 6, 0, 0, 0x7fff0000))
assert main(157, 38, 1, 0, 0, 0, 0) == 0 # PR_SET_NO_NEW_PRIVS
program = bytearray(struct.pack("HP", 4, address(rules)))
assert main(317, 1, 1, address(program), 0, 0, 0) == 0 # SECCOMP_SET_MODE_FILTER, for all threads
while line := os.read(0, 256).split():
    os.write(1, b"%d\n" % globals()[line[0].decode()](*map(int, line[1:])))
`

const (
	refuse  = 0x7e57ca11 // as the sixth argument
	refused = unix.EHWPOISON
)

type child struct {
	pid uint32
	in  io.Writer
	out *bufio.Reader
}

func startChild(t *testing.T) *child {
	t.Helper()
	cmd := exec.Command(testenv.Tool(t, "python3"), "-c", childProgram, strconv.Itoa(refuse), strconv.Itoa(int(refused)))
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setsid: true}
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	c := &child{uint32(cmd.Process.Pid), in, bufio.NewReader(out)}
	if result := c.call(t, unix.SYS_GETPID, 0, 0, 0, 0, 0, refuse); result != -int(refused) {
		t.Fatalf("the seccomp filter does not refuse getpid: %d", result)
	}
	return c
}

// try runs a function of childProgram.
func (c *child) try(function string, args ...int) (result int, err error) {
	if _, err = fmt.Fprintln(c.in, function, strings.Trim(fmt.Sprint(args), "[]")); err == nil {
		_, err = fmt.Fscanln(c.out, &result)
	}
	return result, err
}

func (c *child) run(t *testing.T, function string, args ...int) int {
	t.Helper()
	result, err := c.try(function, args...)
	if err != nil {
		t.Fatalf("%s%v: %v", function, args, err)
	}
	return result
}

// call makes a system call in the main thread. Missing arguments are zero.
func (c *child) call(t *testing.T, numberAndArgs ...int) int {
	t.Helper()
	var all [7]int
	copy(all[:], numberAndArgs)
	return c.run(t, "main", all[:]...)
}

func newWatcher(t *testing.T) *Watcher {
	t.Helper()
	testenv.Root(t)
	layout, err := NewLayout()
	if err != nil {
		testenv.Unsupported(t, err)
	}
	w, err := layout.Watch()
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// watchChild starts a child and counts its calls until the test ends.
func watchChild(t *testing.T) (*Watcher, *child) {
	t.Helper()
	w := newWatcher(t)
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	c := startChild(t)
	if err := w.Add(c.pid); err != nil {
		t.Fatal(err)
	}
	return w, c
}

// during returns by how much the counts of a child grow while f runs.
func during(t *testing.T, w *Watcher, c *child, f func()) Counts {
	t.Helper()
	before, err1 := w.Counts(c.pid)
	f()
	after, err2 := w.Counts(c.pid)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	for k := range after {
		after[k] -= before[k]
	}
	return after
}

var (
	nothing      = Counts{}
	onlyMappings = Counts{Mappings: 1}
	allMemory    = Counts{Mappings: 1, Aliases: 1, Discards: 1}
	allKinds     = Counts{Settings: 1, Mappings: 1, Aliases: 1, Discards: 1}
)

func TestEveryNumber(t *testing.T) {
	w, c := watchChild(t)
	want := map[int]Counts{
		unix.SYS_MMAP: onlyMappings, unix.SYS_MUNMAP: onlyMappings, unix.SYS_MPROTECT: onlyMappings, unix.SYS_BRK: onlyMappings,
		unix.SYS_MREMAP: allMemory, unix.SYS_MADVISE: allMemory, unix.SYS_IOCTL: allKinds, unix.SYS_PRCTL: allKinds,
		unix.SYS_MLOCK: onlyMappings, unix.SYS_MUNLOCK: onlyMappings, unix.SYS_IO_URING_ENTER: allMemory,
		unix.SYS_FORK: allMemory, unix.SYS_CLONE: allMemory, unix.SYS_CLONE3: allKinds,
	}
	const uretprobe, uprobe = 335, 336 // seccomp does not apply to them
	for number := range 2 * callLimit {
		if number == uretprobe || number == uprobe {
			continue
		}
		expected, special := want[number]
		if !special && !slices.Contains(Listed(), number) {
			expected = allKinds
		}
		got := during(t, w, c, func() {
			if result := c.call(t, number, 0, 0, 0, 0, 0, refuse); result != -int(refused) {
				t.Fatalf("call %d was not refused: %d", number, result)
			}
		})
		if got != expected {
			t.Errorf("call %d marks %v, want %v", number, got, expected)
		}
	}
}

func TestArguments(t *testing.T) {
	w, c := watchChild(t)
	const (
		page, high = 4096, 1 << 32 // the kernel ignores the upper half of an int
		x32        = 1 << 30
	)
	mmap := func(flags int) []int {
		return []int{unix.SYS_MMAP, 0, page, unix.PROT_READ | unix.PROT_WRITE, flags | unix.MAP_ANONYMOUS, -1}
	}
	at := c.call(t, mmap(unix.MAP_PRIVATE)...)
	madvise := func(advice int) []int { return []int{unix.SYS_MADVISE, at, page, advice} }
	clone := func(flags int) []int { return []int{unix.SYS_CLONE, flags, 0, 0, 0, 0, refuse} }
	ioctl := func(request int) []int { return []int{unix.SYS_IOCTL, 1, request, at} }
	for _, tc := range []struct {
		name string
		call []int
		want Counts
	}{
		{"private mmap", mmap(unix.MAP_PRIVATE), onlyMappings},
		{"shared mmap", mmap(unix.MAP_SHARED), Counts{Mappings: 1, Aliases: 1}},
		{"validated shared mmap", mmap(unix.MAP_SHARED_VALIDATE | unix.MAP_POPULATE), Counts{Mappings: 1, Aliases: 1}},
		{"MADV_DONTNEED", madvise(unix.MADV_DONTNEED), Counts{Discards: 1}},
		{"MADV_DONTNEED with high bits", madvise(high | unix.MADV_DONTNEED), Counts{Discards: 1}},
		{"MADV_FREE", madvise(unix.MADV_FREE), Counts{Discards: 1}},
		{"MADV_REMOVE", madvise(unix.MADV_REMOVE), allMemory},
		{"MADV_DONTFORK", madvise(unix.MADV_DONTFORK), allMemory},
		{"MADV_DONTNEED_LOCKED", madvise(unix.MADV_DONTNEED_LOCKED), allMemory},
		{"PR_SET_VMA", []int{unix.SYS_PRCTL, unix.PR_SET_VMA, unix.PR_SET_VMA_ANON_NAME, at, page}, onlyMappings},
		{"PR_SET_DUMPABLE", []int{unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1}, allKinds},
		{"unknown prctl", []int{unix.SYS_PRCTL, 0x7fff, unix.PR_SET_VMA}, allKinds},
		{"FIONREAD", ioctl(unix.TIOCINQ), nothing},
		{"FIONBIO", ioctl(fionbio), nothing},
		{"TCGETS", ioctl(unix.TCGETS), nothing},
		{"TIOCNOTTY", ioctl(unix.TIOCNOTTY), allKinds},
		{"unknown ioctl that ends like TCGETS", ioctl(1<<16 | unix.TCGETS), allKinds},
		{"argument of another call's variant", []int{unix.SYS_PRCTL, 0x7fff, unix.TCGETS, unix.MADV_DONTNEED, unix.MAP_SHARED}, allKinds},
		{"thread", clone(cloneThread | unix.CLONE_SETTLS), nothing},
		{"thread with its own descriptors", clone(cloneThread &^ unix.CLONE_FILES), allKinds},
		{"fork", clone(int(unix.SIGCHLD)), allMemory},
		{"vfork", clone(unix.CLONE_VM | unix.CLONE_VFORK), allKinds},
		{"clone3 without flags", []int{unix.SYS_CLONE3, at + page/2, 0, 0, 0, 0, refuse}, allKinds},
		{"clone3 with flags for an address", []int{unix.SYS_CLONE3, cloneThread, 0, 0, 0, 0, refuse}, allKinds},
		{"unlisted call", []int{unix.SYS_SETFSGID, 0o22}, allKinds},
		{"harmless number above the limit", []int{callLimit + unix.SYS_GETPID}, allKinds},
		{"harmless number with high bits", []int{high | unix.SYS_GETPID}, allKinds},
		{"x32 number", []int{x32 | unix.SYS_GETPID}, allKinds},
		{"negative number", []int{-2}, allKinds},
		{"skipped call", []int{-1}, nothing},
	} {
		if got := during(t, w, c, func() { c.call(t, tc.call...) }); got != tc.want {
			t.Errorf("%s marks %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestReturnFromHandlerMarksNothing(t *testing.T) {
	w, c := watchChild(t)
	var handled int
	if got := during(t, w, c, func() { handled = c.run(t, "handler") }); got != nothing || handled != 1 {
		t.Errorf("%d handled signals mark %v", handled, got)
	}
}

func TestI386CallMarksEverything(t *testing.T) {
	w, c := watchChild(t)
	const getpid = 20 // writev in the 64-bit ABI, which is harmless
	got := during(t, w, c, func() {
		pid, err := c.try("i386", getpid)
		if err != nil {
			t.Skipf("int 0x80 killed the child, so this kernel has no i386 ABI: %v", err)
		}
		if pid != int(c.pid) {
			t.Fatalf("getpid returns %d in process %d", pid, c.pid)
		}
	})
	if got != allKinds {
		t.Errorf("int 0x80 marks %v", got)
	}
	if got := during(t, w, c, func() { c.call(t, unix.SYS_GETPID) }); got != nothing {
		t.Errorf("the next 64-bit call marks %v", got)
	}
}

func TestThreadsCountForTheirProcess(t *testing.T) {
	w, c := watchChild(t)
	const threads, times = 8, 5000
	got := during(t, w, c, func() { c.run(t, "threads", threads, times, unix.SYS_SETFSGID, 0o22, 0, 0, 0, 0, 0) })
	if got[Settings] != threads*times {
		t.Errorf("%d calls in %d threads mark %v", threads*times, threads, got)
	}
}

func TestProcessesAreCountedApart(t *testing.T) {
	w, c := watchChild(t)
	other := startChild(t)
	umask := func() { other.call(t, unix.SYS_SETFSGID, 0o22) }
	if got := during(t, w, c, umask); got != nothing {
		t.Errorf("a call of an unwatched process marks %v", got)
	}
	if _, err := w.Counts(other.pid); !errors.Is(err, ebpf.ErrKeyNotExist) {
		t.Errorf("Counts of an unwatched process: %v", err)
	}
	if err := w.Add(other.pid); err != nil {
		t.Fatal(err)
	}
	if got := during(t, w, c, umask); got != nothing {
		t.Errorf("a call of another watched process marks %v", got)
	}
	if got, err := w.Counts(other.pid); err != nil || got != allKinds {
		t.Errorf("the other process has %v, %v", got, err)
	}
}

// skipping is a program that the kernel has skipped once more.
type skipping struct{ loadedProgram }

func (p skipping) Stats() (*ebpf.ProgramStats, error) {
	stats, err := p.loadedProgram.Stats()
	if err == nil {
		stats.RecursionMisses++
	}
	return stats, err
}

func TestSkippedRunMarksEverything(t *testing.T) {
	w, c := watchChild(t)
	if got := during(t, w, c, func() { w.program = skipping{w.program} }); got != allKinds {
		t.Errorf("a skipped run marks %v", got)
	}
}

func TestAddAndRemove(t *testing.T) {
	w, c := watchChild(t)
	c.call(t, unix.SYS_SETFSGID, 0o22)
	if err := w.Add(c.pid); !errors.Is(err, ebpf.ErrKeyExist) {
		t.Errorf("a second Add: %v", err)
	}
	if got, err := w.Counts(c.pid); err != nil || got != allKinds {
		t.Errorf("after a second Add the counts are %v, %v", got, err)
	}
	if err := w.Remove(c.pid); err != nil {
		t.Fatal(err)
	}
	c.call(t, unix.SYS_SETFSGID, 0o22)
	if _, err := w.Counts(c.pid); !errors.Is(err, ebpf.ErrKeyNotExist) {
		t.Errorf("Counts after Remove: %v", err)
	}
	if err := w.Add(c.pid); err != nil {
		t.Fatal(err)
	}
	if got, err := w.Counts(c.pid); err != nil || got != nothing {
		t.Errorf("after Remove and Add the counts are %v, %v", got, err)
	}
}

func TestCloseDetaches(t *testing.T) {
	w, c := newWatcher(t), startChild(t)
	counts, err := w.counts.Clone()
	if err != nil {
		t.Fatal(err)
	}
	defer counts.Close()
	if err := errors.Join(w.Add(c.pid), w.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Counts(c.pid); err == nil {
		t.Error("Counts succeeds after Close")
	}
	c.call(t, unix.SYS_SETFSGID, 0o22)
	var got entry
	if err := counts.Lookup(c.pid, &got); err != nil || got.Counts != nothing {
		t.Errorf("a call after Close marks %v, %v", got, err)
	}
}
