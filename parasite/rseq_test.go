package parasite_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/parasite"
)

// ambush says that the vDSO is a restartable sequence, whose abort handler exits, again and again. It is glibc that has registered it.
const ambush = `
import ctypes, mmap, os, struct
libc = ctypes.CDLL(None)
thread = ctypes.c_ulong()
libc.syscall(158, 0x1003, ctypes.byref(thread))  # ARCH_GET_FS
area = thread.value + ctypes.c_long.in_dll(libc, "__rseq_offset").value
start, end = (int(a, 16) for a in next(l for l in open("/proc/self/maps") if "[vdso]" in l).split()[0].split("-"))
page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, 7)
at = ctypes.addressof(ctypes.c_char.from_buffer(page))
page.write(struct.pack("IIQQQI", 0, 0, start, end - start, at + 36, 0x53053053) + bytes.fromhex("bf2a000000 b8e7000000 0f05"))
spin = at + page.tell()
page.write(bytes.fromhex("488937 ebfb"))  # mov [rdi], rsi, for ever
os.write(1, b"ready\n")
ctypes.CFUNCTYPE(None, ctypes.c_ulong, ctypes.c_ulong)(spin)(area + 8, at)`

// TestAmbush: a program cannot have its own code run in the place of our calls, for which its seccomp filters are suspended.
func TestAmbush(t *testing.T) {
	tracer := newTracer(t)
	pid, _ := startPython(t, ambush)
	for range 50 { // the first ones may be too early
		p, err := tracer.Seize(pid)
		if err != nil {
			t.Fatal(err)
		}
		stopAll(t, p)
		if got, err := p.First().Syscall(t.Context(), unix.SYS_GETPID); err != nil || int(got) != pid {
			t.Fatalf("getpid gives %d, %v", got, err)
		}
		if err := p.Detach(); err != nil {
			t.Fatal(err)
		}
	}
}

// veiled registers its sequences where a tracer cannot read: behind the end of a file, which the kernel minds only when the thread goes on.
const veiled = `
import ctypes, mmap, os, signal
libc = ctypes.CDLL(None)
memory = os.memfd_create("area")
os.ftruncate(memory, 4096)
page = mmap.mmap(memory, 4096)
assert libc.syscall(334, ctypes.c_ulong(ctypes.addressof(ctypes.c_char.from_buffer(page))), 32, 0, 0x53053053) == 0
print(memory, flush=True)
signal.pause()`

// TestVeiled: where a sequence cannot be ended, no call is made.
func TestVeiled(t *testing.T) {
	tracer := newTracer(t)
	pid, said := startPython(t, veiled, "GLIBC_TUNABLES=glibc.pthread.rseq=0")
	p, err := tracer.Seize(pid)
	if err != nil {
		t.Fatal(err)
	}
	awaitState(t, pid, "S")
	if err := os.Truncate(fmt.Sprintf("/proc/%d/fd/%s", pid, said), 0); err != nil {
		t.Fatal(err)
	}
	stopAll(t, p)
	if _, err := p.First().Syscall(t.Context(), unix.SYS_GETPID); !errors.Is(err, parasite.ErrVeiled) {
		t.Errorf("getpid: %v", err)
	}
	if err := p.Detach(); err != nil {
		t.Error(err)
	}
}

// startPython returns when a program has said a word.
func startPython(t *testing.T, program string, environment ...string) (pid int, word string) {
	t.Helper()
	testenv.Tool(t, "python3")
	cmd := exec.Command("python3", "-c", program)
	cmd.Env = append(os.Environ(), environment...)
	said, _ := cmd.StdoutPipe() // Start says what is wrong
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	})
	if _, err := fmt.Fscan(said, &word); err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid, word
}
