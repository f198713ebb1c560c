package target

import (
	"context"
	"errors"
	"fmt"
	"runtime/trace"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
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
	// Cgroups are the directories of the cgroups in which the processes were thawed.
	Cgroups []string
}

// Commit lets the process run. It may be called again after an error, and then
// says the same. The addresses that go along are the host's by now; announce tells the
// network so, which is when all sockets live.
func (s *Shell) Commit(ctx context.Context, announce func()) (Ran, error) {
	s.network.decided = true
	if s.gone {
		return s.cleared(), nil
	}
	if !s.plan.Prepared {
		return Ran{}, errors.New("the skeleton process is not prepared")
	}
	start := time.Now()
	defer trace.StartRegion(ctx, "freeze").End()

	// 1. Journal the commit, unless the skeleton has been killed.
	var err error
	if s.gone, err = s.wasKilled(ctx); s.gone || err != nil {
		return s.notResumed(err)
	}
	again := s.plan.Committed
	if !again {
		s.plan.Committed = true
		if err := s.save(); err != nil {
			s.plan.Committed = false
			return s.notResumed(err)
		}
	}

	// 2. Activate sockets and publish files. Losses are reported but do not keep the
	// process from running. After a thaw the sockets belong to the program.
	if !again { // after an attempt to publish, staged files are rightly gone
		s.lose([]error{s.plan.Staging.CheckIntact()})
	}
	if !s.plan.Thawed {
		lifecycle.BeforeThaw(&s.arrival, lifecycle.Commit{
			Repeated: again, Prestaged: &s.early, Namespace: s.namespace(),
			FillQueues: func() []error {
				lost := s.network.takeQueues()
				_ = s.meet(ctx, StageQueues) // the next stage fails too
				return lost
			},
			PublishFiles: s.files.publishFiles,
		}, s.lose)
	}

	// 3. Let packets in and announce the addresses.
	if err := s.network.admit(); err != nil {
		return s.notResumed(err)
	}
	announce()

	// 4. Thaw. Steps 2 and 3 can take seconds, so check again first: until the thaw
	// the source can still resume its copy.
	if s.gone, err = s.wasKilled(ctx); s.gone || err != nil {
		return s.notResumed(err)
	}
	if err = s.meet(ctx, StageThaw); err == nil && s.alone {
		s.gone, err = s.wasKilled(ctx)
	}
	if s.gone || err != nil {
		return s.notResumed(err)
	}
	s.plan.Thawed = true
	if err := s.group.Thaw(); err != nil {
		return s.notResumed(err)
	}
	s.lazy.start()
	s.tellRunning()
	s.ranOnce()
	now := time.Now()

	// 5. Finish the work that need not add to the downtime.
	_ = s.save() // that it was thawed: or the next agent goes by the group
	lifecycle.AfterThaw(&s.arrival, s.lose)
	rescued, left := s.files.releaseStorage()
	s.lose([]error{rescued, kind.Minor(left), s.rememberDirectories()})
	r := Ran{Detail: s.plan.lostText(), Cgroups: s.group.Dirs()}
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

// notResumed is the result of a commit that failed or, if err is nil, found the skeleton killed.
func (s *Shell) notResumed(err error) (Ran, error) {
	if err != nil {
		return Ran{}, fmt.Errorf("resuming the process: %w", err)
	}
	return s.cleared(), nil
}

// tellRunning tells the source, which may hold packets. It learns it by the log as well.
func (s *Shell) tellRunning() {
	if s.conn == nil {
		return
	}
	_ = s.conn.SetWriteDeadline(time.Now().Add(time.Second))
	_ = wire.WriteReply(s.conn, wire.Reply{Kind: wire.Running})
}

func (s *Shell) ranOnce() {
	select {
	case <-s.ran:
	default:
		close(s.ran)
	}
}

// lostText lists the losses. Only serious ones get migrate.LossPrefix.
func (p *Plan) lostText() string {
	var parts []string
	if len(p.Lost) > 0 {
		parts = append(parts, migrate.LossPrefix+strings.Join(p.Lost, "; "))
	}
	if len(p.Minor) > 0 {
		parts = append(parts, "not preserved: "+strings.Join(p.Minor, "; "))
	}
	return strings.ReplaceAll(strings.Join(append(parts, p.Notes...), "; "), "\n", "; ")
}
