package target

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// Ran is what came of a COMMIT.
type Ran struct {
	// NeverRan attests that no thread of the shell ever executed an instruction
	// of the program, and never will.
	NeverRan bool
	Detail   string
	// Downtime is this host's part: from the arrival of the state to the last
	// thread resumed. PhasesMS are its parts, in milliseconds by the keys of
	// package migrate. After a Recover they are not known.
	Downtime time.Duration
	PhasesMS map[string]float64
}

// Commit lets the process run. It may be called again after an error, and then
// says the same. The addresses that go along are the host's by now; announce tells the
// network so, which is when all sockets live.
func (s *Shell) Commit(ctx context.Context, announce func()) (Ran, error) {
	s.decided = true
	if s.gone {
		return s.cleared(), nil
	}
	if !s.plan.Prepared {
		return Ran{}, errors.New("the skeleton process is not prepared")
	}
	start := time.Now()
	var err error
	if s.gone, err = s.run(ctx, announce); err != nil {
		return Ran{}, fmt.Errorf("resuming the process: %w", err)
	}
	if s.gone {
		return s.cleared(), nil
	}
	s.tellRunning()
	s.ranOnce()
	now := time.Now()
	_ = s.save() // that it was thawed: or the next agent goes by the group
	s.lose(s.arrival.Settle())
	s.lose(s.arrival.Remember())
	s.lose([]error{s.releaseStorage()})
	r := Ran{Detail: lostText(s.plan.Lost)}
	s.tidy()
	if !s.preparedAt.IsZero() {
		r.Downtime = now.Sub(s.stateReceived)
		r.PhasesMS = map[string]float64{
			migrate.PhaseRestore: migrate.Milliseconds(s.preparedAt.Sub(s.stateReceived)),
			migrate.PhaseDecide:  migrate.Milliseconds(start.Sub(s.preparedAt)),
			migrate.PhaseResume:  migrate.Milliseconds(now.Sub(start)),
		}
	}
	return r, nil
}

// run takes a prepared shell up to its thaw, unless it is found killed.
func (s *Shell) run(ctx context.Context, announce func()) (killed bool, err error) {
	if killed, err = s.wasKilled(ctx); killed || err != nil {
		return killed, err
	}
	again := s.plan.Committed
	if !again {
		s.plan.Committed = true
		if err := s.save(); err != nil {
			s.plan.Committed = false
			return false, err
		}
	}
	if !s.plan.Thawed { // else that has been done, and the sockets are the program's
		s.activate(again)
	}
	if err := s.admit(); err != nil {
		return false, err
	}
	announce()
	if killed, err = s.wasKilled(ctx); killed || err != nil { // all that can take seconds, and the source still has the process
		return killed, err
	}
	s.plan.Thawed = true
	return false, s.group.Thaw()
}

// wasKilled reports whether nobody of the tree is left. The first process of its namespace, which may be frozen, goes then, too.
// So does the rest of a tree that has lost a process before it ran: the source has all of it.
func (s *Shell) wasKilled(ctx context.Context) (bool, error) {
	pids, err := s.group.Processes()
	if err != nil {
		return false, err
	}
	slices.Sort(pids)
	missing := func(pid int) bool {
		_, found := slices.BinarySearch(pids, pid)
		return !found || procfs.Process{PID: pid}.Dying()
	}
	nobody := len(pids) == 0 || slices.Equal(pids, []int{s.plan.Init})
	switch {
	case s.plan.Thawed && nobody:
		if err = s.group.Thaw(); errors.Is(err, fs.ErrNotExist) { // and Sweep takes it
			err = nil
		}
	case !s.plan.Thawed && (nobody || slices.ContainsFunc(s.plan.Living, missing)):
		s.retract()
		if err = s.kill(ctx); err == nil && s.plan.Retracted {
			s.lose(s.arrival.Withdraw())
		}
	default:
		return false, nil
	}
	return err == nil, err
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

// activate lets the sockets of a shell live that stands still. What is lost with them is told, but no reason for it not to run.
func (s *Shell) activate(again bool) {
	if again {
		s.lose(s.arrival.Mend())
	}
	s.lose(s.arrival.Arrive(&s.early))
	s.lose(s.arrival.Adopt())
	s.lose(s.takeQueues())
	s.lose(s.arrival.ActivateCallers())
	s.lose(s.publishFiles())
	s.lose(s.arrival.Watch(s.plan.Init))
}

// maxLost is more than a result shows.
const maxLost = 100

// lose notes what is lost in the plan: the next try, or the next agent, does not come across it again.
func (s *Shell) lose(lost []error) {
	before := len(s.plan.Lost)
	for _, err := range lost {
		if err != nil && len(s.plan.Lost) < maxLost && !slices.Contains(s.plan.Lost, err.Error()) {
			s.plan.Lost = append(s.plan.Lost, err.Error())
		}
	}
	if len(s.plan.Lost) > before {
		_ = s.save() // a failure is no reason for the process not to run
	}
}

func lostText(lost []string) string {
	if len(lost) == 0 {
		return ""
	}
	return "lost during migration: " + strings.ReplaceAll(strings.Join(lost, "; "), "\n", "; ")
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
		err = errors.Join(append(s.publishFiles(), err)...)
	} else {
		err = errors.Join(err, resource.RemoveSegmentsOf(s.plan.Creator, s.plan.Segments), s.plan.IPC.Remove(), s.discardFiles())
	}
	s.tidy()
	return errors.Join(err, s.releaseStorage())
}

// tidy takes away what was needed until the decision: late segments soon.
func (s *Shell) tidy() {
	resource.RemoveArrival(s.arrivalFile())
	if len(s.plan.Staging.Dirs) == 0 { // else it goes with those
		_ = s.forgetStaging() // or after the next boot
	}
	if s.filler != nil {
		_ = s.filler.Close() // that was all
		s.filler = nil
	}
	s.endHold()
}

// arrivalFile keeps what has to be known of sockets until they live.
func (s *Shell) arrivalFile() string { return filepath.Join(s.host.state, s.config.Migration) }

// tellRunning tells the source, which may hold packets. It learns it by the log as well.
func (s *Shell) tellRunning() {
	if s.conn == nil {
		return
	}
	_ = s.conn.SetWriteDeadline(time.Now().Add(time.Second))
	_ = wire.WriteReply(s.conn, wire.Reply{Kind: wire.Running})
}

func (s *Shell) ranOnce() {
	if s.ran == nil {
		return
	}
	select {
	case <-s.ran:
	default:
		close(s.ran)
	}
}

// attest says what is known of a shell that is gone.
func (s *Shell) attest() Ran {
	if s.plan.Thawed {
		return Ran{Detail: "the process has since exited"}
	}
	return Ran{NeverRan: true, Detail: "the skeleton process no longer exists"}
}

// Release removes the shell, in any state before Commit. It may be called
// again after an error.
func (s *Shell) Release(ctx context.Context) error {
	if s.plan.Committed {
		return errors.New("cannot remove the process: it is already running on this host")
	}
	if s.plan.Retracted && !s.gone { // not all of it could be killed, so nothing was withdrawn
		if _, err := s.wasKilled(ctx); err != nil {
			return err
		}
	}
	errs := []error{s.closeOurs(), s.kill(ctx), s.clear()}
	s.gone = true
	s.ranOnce()
	if s.conn != nil {
		errs = append(errs, ignoreClosed(s.conn.Close()))
		s.signals.Wait()
	}
	return errors.Join(errs...)
}

// kill kills what is in the group and removes it.
func (s *Shell) kill(ctx context.Context) error {
	pids, err := s.group.Processes()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("killing skeleton process %d: %w", pid, err)
		}
	}
	if err := s.group.Remove(ctx); err != nil {
		return err
	}
	s.awaitForgotten(ctx, s.plan.PIDs)
	return nil
}

// forgetTimeout is how long the host's first process may take to ask for the
// status of its children.
const forgetTimeout = time.Second

// awaitForgotten waits until the ids of the processes, which have ended, are free
// again: another shell may want them.
func (s *Shell) awaitForgotten(ctx context.Context, pids []int) {
	waitWhile(ctx, func() bool { return slices.ContainsFunc(pids, s.group.Was) })
}

// awaitFree does that for an id that is about to be taken again. The kernel gives it back a moment after /proc has forgotten it
// (release_task, kernel/exit.c).
func (s *Shell) awaitFree(ctx context.Context, pid int) {
	ours := pid == s.plan.Init || slices.Contains(s.plan.PIDs, pid)
	waitWhile(ctx, func() bool { return s.group.Was(pid) || ours && inUse(pid) })
}

func waitWhile(ctx context.Context, taken func() bool) {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for taken() {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
