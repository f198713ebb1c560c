package parasite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Each calls f for each of some processes on the thread of its tracer, on several tracers at a time, until one
// fails. If any two have their memory or their descriptors in common, remote calls would be in each other's way: then it is InTurn.
// It is not to be called on a tracer's thread.
func Each(all []*Process, f func(i int) error) error {
	if len(all) < 2 || !independent(all) {
		return InTurn(all, f)
	}
	shares := byTracer(all)
	errs := make([]error, len(shares))
	var next atomic.Int64
	var failed atomic.Bool
	var group sync.WaitGroup
	for range min(len(shares), Parallelism()) {
		group.Go(func() {
			for at := int(next.Add(1)) - 1; at < len(shares) && !failed.Load(); at = int(next.Add(1)) - 1 {
				errs[at] = all[shares[at][0]].tracer.Do(func() error {
					for _, i := range shares[at] {
						if failed.Load() {
							break
						}
						if err := f(i); err != nil {
							return err
						}
					}
					return nil
				})
				failed.CompareAndSwap(false, errs[at] != nil)
			}
		})
	}
	group.Wait()
	return cmp.Or(errs...)
}

// Parallelism is how many tracers Each keeps busy: two for each processor, because a tracer often waits.
func Parallelism() int { return 2 * runtime.GOMAXPROCS(0) }

// byTracer groups the indexes of processes by their tracer.
func byTracer(all []*Process) (shares [][]int) {
	places := make(map[*Tracer]int)
	for i, p := range all {
		at, known := places[p.tracer]
		if !known {
			at, places[p.tracer], shares = len(shares), len(shares), append(shares, nil)
		}
		shares[at] = append(shares[at], i)
	}
	return shares
}

// InTurn is Each for one after the other.
func InTurn(all []*Process, f func(i int) error) error {
	for i, p := range all {
		if err := p.tracer.Do(func() error { return f(i) }); err != nil {
			return err
		}
	}
	return nil
}

// independent reports that no two share memory or descriptors. Sharing starts only with a new process, so a positive answer lasts.
func independent(all []*Process) bool {
	const memory, descriptors = 1, 2 // KCMP_VM, KCMP_FILES
	known := &all[0].tracer.independent
	if last := known.Load(); last != nil && slices.Equal(*last, all) {
		return true
	}
	if !distinct(all, memory) || !distinct(all, descriptors) {
		return false
	}
	known.Store(new(slices.Clone(all)))
	return true
}

// distinct reports that it is known that each has something for itself (kcmp(2)).
func distinct(all []*Process, what uintptr) bool {
	var sorted []int
	for _, p := range all {
		at, same := slices.BinarySearchFunc(sorted, p.living(), func(a, b int) int {
			order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(a), uintptr(b), what, 0, 0, 0)
			if errno != 0 || order > 2 {
				return 0
			}
			return [...]int{0, -1, 1}[order]
		})
		if same {
			return false
		}
		sorted = slices.Insert(sorted, at, p.living())
	}
	return true
}

// Adopt makes this the tracer of a launched process: what is cloned has its
// parent's at first. For a moment it has none, and would wait for ever if the caller died. After an error it is gone.
func (t *Tracer) Adopt(ctx context.Context, p *Process) error {
	err := p.tracer.Do(func() error {
		if err := p.goOnWith(callABI{nr: sysPause}); err != nil {
			return err
		}
		for tid := range p.threads {
			if err := ptrace(unix.PTRACE_DETACH, tid, 0, 0); err != nil {
				return err
			}
		}
		delete(p.tracer.processes, p.pid)
		return nil
	})
	if err == nil {
		p.tracer = t
		err = t.Do(func() error {
			t.processes[p.pid] = p
			for _, tid := range p.ThreadIDs() {
				if err := seizeLaunched(tid); err != nil {
					return err
				}
				if err := p.awaitStop(ctx, tid); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err != nil {
		return errors.Join(fmt.Errorf("transferring process %d to another tracer: %w", p.pid, err), p.Kill())
	}
	return nil
}
