package parasite_test

import (
	"errors"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/parasite"
)

// A process that has got a tracer of its own makes calls while its parent does: neither goes on before both have.
func TestEach(t *testing.T) {
	testenv.Root(t)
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

func TestEachWithSharedTracers(t *testing.T) {
	testenv.Root(t)
	tracers := []*parasite.Tracer{parasite.NewTracer(), parasite.NewTracer()}
	defer tracers[0].Close()
	defer tracers[1].Close()
	all := make([]*parasite.Process, 6)
	for i := range all {
		var err error
		if all[i], err = tracers[i%2].Launch(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	answers := make([]uintptr, len(all))
	if err := parasite.Each(all, func(i int) (err error) {
		answers[i], err = all[i].First().Syscall(t.Context(), unix.SYS_GETPID)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	for i, p := range all {
		if int(answers[i]) != p.PID() {
			t.Errorf("process %d has answered %d", p.PID(), answers[i])
		}
	}
	failure := errors.New("failure")
	err := parasite.Each(all, func(i int) error {
		if i == 4 {
			t.Error("a tracer has gone on after a failure")
		}
		if i == 2 {
			return failure
		}
		return nil
	})
	if !errors.Is(err, failure) {
		t.Errorf("got %v, want the failure", err)
	}
}
