package source

import (
	"fmt"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestEndingChild: who takes long to end is in no control group of ours, and no stranger either, though he has the tree's descriptors.
func TestEndingChild(t *testing.T) {
	h := newHost(t)
	testenv.Tool(t, "python3")
	cmd := exec.Command("python3", "-c", `
import mmap, os, signal
os.closerange(3, 1024)
ends = os.pipe()
if os.fork() == 0:
	memory = mmap.mmap(-1, 1 << 30, mmap.MAP_PRIVATE)
	memory.madvise(mmap.MADV_NOHUGEPAGE)
	memory[::4096] = b"x" * (1 << 18)
	print(os.getpid(), flush=True)
os.close(1)
signal.pause()`)
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	said, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL)
		_ = cmd.Wait()
	})
	var child int
	if _, err := fmt.Fscan(said, &child); err != nil {
		t.Fatal(err)
	}
	c := inspection(cmd.Process.Pid)
	c.Save = func(Plan) error { // before anything else
		for unix.Kill(child, unix.SIGKILL) == nil {
			if stat, err := (procfs.Process{PID: child}).Stat(); err != nil || stat.Exiting() {
				return err
			}
			runtime.Gosched()
		}
		return nil
	}
	if in, err := h.Inspect(t.Context(), c); err != nil || len(in.Blockers) > 0 {
		t.Errorf("%+v, %v", in.Blockers, err)
	}
}
