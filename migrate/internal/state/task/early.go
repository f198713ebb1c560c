package task

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// All threads of a skeleton but the main one can be finished during pre-copy (kind.Finished). Their credentials
// cannot be changed again, so a thread that differs in the final image is retired and created anew.

// MayFinishEarly reports whether a user cannot reach a privileged skeleton through a thread that has that user's IDs.
func MayFinishEarly() bool {
	dumpable, err := os.ReadFile("/proc/sys/fs/suid_dumpable")
	return err == nil && strings.TrimSpace(string(dumpable)) != "1"
}

// CanFinish reports whether a thread would need no call of its own in the freeze.
func CanFinish(p *image.Process, t *image.Thread) bool {
	if t.TID == p.PID || p.Leader != nil || len(p.Memory.Rings) > 0 || slices.ContainsFunc(p.Timers, func(timer image.Timer) bool { return timer.Thread == t.TID }) {
		return false
	}
	return len(t.Pending)+len(t.Switches) == 0 && t.Dispatch.Mode == 0 && t.CoreCookie == 0 && !t.IOFlusher && !t.SeccompStrict
}

// ShareFilters reports whether the main thread can install the seccomp filters of all.
func ShareFilters(p *image.Process) bool {
	return !slices.ContainsFunc(p.Threads, func(t image.Thread) bool { return !slices.EqualFunc(t.Filters, p.Threads[0].Filters, equalFilters) })
}

// StillFinished reports whether a thread of the final image is what was finished from the inventory.
func StillFinished(was, now *image.Process, finished, t *image.Thread) bool {
	stack := func(s image.AltStack) image.AltStack {
		s.Flags &^= stackInUse
		return s
	}
	c, d := &finished.Credentials, &t.Credentials
	return CanFinish(now, t) && was.Login == now.Login && was.Root == now.Root &&
		finished.Name == t.Name && stack(finished.AltStack) == stack(t.AltStack) && finished.ClearTID == t.ClearTID &&
		finished.RobustList == t.RobustList && finished.RobustLen == t.RobustLen && finished.Rseq == t.Rseq &&
		finished.Label == t.Label && finished.Personality == t.Personality && finished.Policy == t.Policy && sameCredentials(*c, *d)
}

func sameCredentials(a, b image.Credentials) bool {
	same := slices.Equal(a.Groups, b.Groups) // an empty list may be nil
	a.Groups, b.Groups = nil, nil
	return same && reflect.DeepEqual(a, b)
}

// FitsLayout reports whether a finished thread is safe among some mappings. Its rseq area must be private memory that
// can be written.
func FitsLayout(mappings []image.Mapping) func(*image.Thread) bool {
	memory := image.Memory{Mappings: mappings}
	return func(t *image.Thread) bool {
		if t.Rseq.Address == 0 {
			return true
		}
		m := memory.At(t.Rseq.Address)
		return m != nil && m.Plain() && m.Private() && m.Prot&unix.PROT_WRITE != 0 && m.Key == 0 && t.Rseq.Address+uint64(t.Rseq.Bytes) <= m.End
	}
}

// parkThreads gives the threads of a restore their registrations, after their credentials, and parks them.
func parkThreads(r *kind.ProcessRestore) error {
	if err := errors.Join(r.EachThread(addRegistrations), mustNotHaveGained(r)); err != nil {
		return err
	}
	for t := range r.Unfinished() {
		thread := r.Shell.Thread(t.TID)
		if err := thread.Park(r.Ctx, parasite.Rseq{Address: t.Rseq.Address, Size: t.Rseq.Bytes, Signature: t.Rseq.Signature}); err != nil {
			return err
		}
		// These often stay the same until the freeze, which reports a failure.
		_, _ = RestoreXState(r, t, thread), thread.SetSignalMask(t.SignalMask)
	}
	return nil
}

// Retire ends a finished thread without any effect on the skeleton's memory. No pages may be arriving.
func Retire(ctx context.Context, thread *parasite.Thread) error {
	err := thread.Unpark(ctx)
	if err == nil {
		b := thread.Batch(ctx)
		b.Call(unix.SYS_SET_TID_ADDRESS, 0)
		b.Call(unix.SYS_SET_ROBUST_LIST, 0, robustHeadBytes)
		err = b.RunAll(ctx)
	}
	if err == nil {
		if _, err = thread.Syscall(ctx, unix.SYS_EXIT, 0); errors.Is(err, parasite.ErrGone) {
			return nil
		}
	}
	return fmt.Errorf("terminating thread %d of the skeleton process: %w", thread.TID(), err)
}
