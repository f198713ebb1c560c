package target

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// wasKilled reports whether nobody of the tree is left. The first process of its namespace, which may be frozen, goes then, too.
// So does the rest of a tree that has lost a process before it ran: the source has all of it.
func (s *Shell) wasKilled(ctx context.Context) (bool, error) {
	if s.isIntact() {
		return false, nil
	}
	pids, err := s.group.Processes()
	if err != nil {
		return false, err
	}
	slices.Sort(pids)
	missing := func(pid int) bool {
		_, found := slices.BinarySearch(pids, pid)
		return !found || procfs.Process{PID: pid}.Dying()
	}
	nobody := len(pids) == 0 || s.plan.Member == 0 && slices.Equal(pids, []int{s.plan.Init})
	switch {
	case s.plan.Thawed && nobody:
		if err = s.group.Thaw(); errors.Is(err, fs.ErrNotExist) { // and Sweep takes it
			err = nil
		}
	case !s.plan.Thawed && (nobody || s.alone || anyInParallel(s.plan.Living, missing)):
		s.retract()
		if err = s.kill(ctx); err == nil && s.plan.Retracted {
			s.lose(s.arrival.Withdraw())
		}
	default:
		return false, nil
	}
	return err == nil, err
}

// isIntact is the quick answer for a prepared skeleton. A process that was killed has the signal pending
// until it wakes up, then keeps its group from being frozen, and then is not in it. So they are read in that order.
func (s *Shell) isIntact() bool {
	const fresh = 2 * time.Millisecond // about as long as reading the signals takes
	if s.plan.Thawed || s.alone || len(s.plan.Living) == 0 {
		return false
	}
	if time.Since(s.signalsRead) > fresh {
		killed := anyInParallel(s.plan.Living, func(pid int) bool {
			stat, err := procfs.Process{PID: pid}.ThreadStat(pid)
			return err != nil || stat.Killed || stat.Exiting()
		})
		if killed {
			return false
		}
		s.signalsRead = time.Now()
	}
	if settled, err := s.group.Settled(); err != nil || !settled {
		return false
	}
	pids, err := s.group.Leaders()
	slices.Sort(pids)
	return err == nil && !slices.ContainsFunc(s.plan.Living, func(pid int) bool {
		_, found := slices.BinarySearch(pids, pid)
		return !found
	})
}

// retract has the plan of a shell that was killed before the thaw say that it never ran, while its group is there to show it.
func (s *Shell) retract() {
	if !s.plan.Committed {
		return
	}
	s.plan.Committed, s.plan.Retracted = false, true
	s.plan.Lost = []string{"the destination had already taken over the sockets: connections may be broken, and carried files remain there"}
	for i := range s.arrival.Names {
		if name := &s.arrival.Names[i].Staged; len(name.Base) > 0 {
			path := filepath.Join(string(name.Dir), string(name.Base))
			s.plan.Lost = append(s.plan.Lost, "clients that connected to Unix socket "+path+" on the destination must reconnect")
		}
	}
	_ = s.save() // else the next agent may take it for one that has run, unless the log has heard this one
}

// cleared says what is known of a shell that is gone, of which nothing is left.
func (s *Shell) cleared() Ran {
	r := s.attest()
	if r.NeverRan {
		r.Detail = strings.Join(append([]string{r.Detail}, s.plan.Lost...), "; ")
	}
	if err := s.clear(); err != nil {
		r.Detail += "; " + err.Error()
	}
	return r
}

// clear takes away what stood ready, if it is still there.
func (s *Shell) clear() error {
	err := errors.Join(s.early.Close(), s.arrival.Discard())
	if s.plan.Committed { // it may have run, and an agent died just before
		err = errors.Join(append(s.files.publishFiles(), err)...)
	} else {
		err = errors.Join(err, ipc.RemoveSegmentsOf(s.plan.Creator, s.plan.Segments), s.plan.IPC.Remove(), s.files.discardFiles())
	}
	s.tidy()
	rescued, left := s.files.releaseStorage()
	return errors.Join(err, rescued, left)
}

// tidy takes away what was needed until the decision: late segments soon.
func (s *Shell) tidy() {
	lifecycle.RemoveArrival(s.arrivalFile())
	if len(s.plan.Staging.Dirs) == 0 { // else it goes with those
		_ = s.files.forgetStaging() // or after the next boot
	}
	s.network.close()
	_ = kind.HeldPathsOf(&s.early).Close() // nothing depends on them any more
	_ = s.builder.close()                  // of a prepared skeleton, which they do not trace any more
}

// attest says what is known of a shell that is gone.
func (s *Shell) attest() Ran {
	if s.plan.Thawed {
		return Ran{Detail: strings.TrimPrefix(s.plan.lostText()+"; the process has since exited", "; ")}
	}
	return Ran{NeverRan: true, Detail: "the skeleton process no longer exists"}
}

// ErrThawed is the result of Release once the process has run. Commit finishes such a migration.
var ErrThawed = errors.New("cannot remove the process: it has already run on this host")

// Release removes the shell, in any state before the thaw. It may be called
// again after an error.
func (s *Shell) Release(ctx context.Context) error {
	if s.plan.Thawed {
		return ErrThawed
	}
	if s.plan.Committed { // the host was fenced in the middle of the commit
		s.retract()
	}
	if s.plan.Retracted && !s.gone { // some of it is alive, so nothing was withdrawn
		s.alone = true
		if _, err := s.wasKilled(ctx); err != nil {
			return err
		}
	}
	s.disownMutexes() // the end of a tracer kills its skeletons
	errs := []error{s.closeOurs(), s.kill(ctx), s.clear(), s.discardPostCopy()}
	s.gone = true
	s.ranOnce()
	if s.conn != nil {
		errs = append(errs, ignoreClosed(s.conn.Close()))
		s.signals.Wait()
	}
	return errors.Join(errs...)
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func anyInParallel(pids []int, is func(pid int) bool) bool {
	found := errors.New("found")
	return kind.InParallel(len(pids), func(i int) error {
		if is(pids[i]) {
			return found
		}
		return nil
	}) != nil
}

// disownMutexes precedes the death of the skeletons. They must die even if it fails.
func (s *Shell) disownMutexes() {
	if pids, err := s.group.Processes(); err == nil && !s.plan.Thawed {
		_ = task.DisownMutexes(pids)
	}
}
