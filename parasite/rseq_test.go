package parasite_test

import (
	"fmt"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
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
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip(err)
	}
	cmd := exec.Command("python3", "-c", ambush)
	said, _ := cmd.StdoutPipe() // Start says what is wrong
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	}()
	if _, err := fmt.Fscan(said, new(string)); err != nil {
		t.Fatal(err)
	}
	for range 50 { // the first ones may be too early
		p, err := tracer.Seize(cmd.Process.Pid)
		if err != nil {
			t.Fatal(err)
		}
		stopAll(t, p)
		if pid, err := p.First().Syscall(t.Context(), unix.SYS_GETPID); err != nil || int(pid) != cmd.Process.Pid {
			t.Fatalf("getpid gives %d, %v", pid, err)
		}
		if err := p.Detach(); err != nil {
			t.Fatal(err)
		}
	}
}
