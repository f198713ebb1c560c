package parasite_test

import (
	"errors"
	"os"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// A process that has got a tracer of its own makes calls while its parent does: neither goes on before both have.
func TestEach(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to trace processes")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	first, second := parasite.NewTracer(), parasite.NewTracer()
	defer first.Close()
	defer second.Close()
	parent, err := first.Launch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	child, err := parent.CloneProcess(t.Context(), parasite.CloneArgs{ExitSignal: unix.SIGCHLD})
	if err == nil {
		err = second.Adopt(t.Context(), child)
	}
	if err != nil {
		t.Fatal(err)
	}
	all := []*parasite.Process{parent, child}
	var both sync.WaitGroup
	both.Add(len(all))
	if err := parasite.Each(all, func(i int) error {
		pid, err := all[i].Thread(all[i].PID()).Syscall(t.Context(), unix.SYS_GETPID)
		both.Done()
		both.Wait()
		if int(pid) != all[i].PID() {
			err = errors.Join(err, errors.New("another process has answered"))
		}
		return err
	}); err != nil {
		t.Error(err)
	}
}
