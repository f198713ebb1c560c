package scheduler

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// lead takes an attempt from its start to the decision. Beside it attend
// starts the source and sees that it lives; lead itself waits for nothing but
// reports, so that the one that completes PREPARED and promise makes it write
// the decision in the next moment, unless it has hooks to call first. All of its other proposals are to abort.
func (w *worker) lead(ctx context.Context, r migrate.Record) error {
	attending, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	lost := make(chan string, 1)
	wg.Go(func() {
		if reason := w.attend(attending, r); reason != "" {
			lost <- reason
		}
	})

	hooked, converged, called := w.hooked(), false, make(chan []migrate.Finding, 1)
	var last stage
	overdue := time.NewTimer(w.s.timing.Stall)
	defer overdue.Stop()
	for {
		a := w.known()
		if a.Frozen {
			w.s.hold(holdFrozen)
		}
		if a.Prepared {
			w.s.hold(holdPrepared)
		}
		if d, ok := a.Proposal(r); ok {
			if hooked && d.Decision == migrate.DecisionCommit {
				if found, err := w.beforeResume(ctx, r, a); err != nil {
					return err
				} else if len(found) > 0 {
					d = refuse(a, found)
				}
			}
			if d.Decision == migrate.DecisionCommit {
				if found, err := w.moveRoutes(ctx, r, a); err != nil {
					return err
				} else if len(found) > 0 {
					d = refuse(a, found)
				}
			}
			return w.decide(ctx, d)
		}
		if a.Converged && !converged {
			converged = true
			wg.Go(func() { called <- w.beforeFreeze(attending, a) })
		}
		allowed, late := w.deadline(r, a)
		if now := stageOf(a); now != last {
			last = now
			overdue.Reset(allowed)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-w.told:
		case found := <-called:
			if len(found) > 0 {
				return w.decide(ctx, refuse(w.known(), found))
			}
			overdue.Reset(allowed) // their time was not the source's
		case reason := <-lost:
			// A promise that was heard meanwhile is the better news.
			if a := w.known(); !a.Promised {
				return w.decide(ctx, a.Abort(reason))
			}
		case <-overdue.C:
			if a := w.known(); stageOf(a) == last {
				return w.decide(ctx, a.Abort(late))
			}
		}
	}
}

// A stage is how far an attempt has come, in all that changes as long as it gets on.
type stage struct {
	converged, frozen, promised bool
	round                       int
	pages, bytes                uint64
	wire, files, fileBytes      uint64 // carried files can advance for minutes without sending a page
}

func stageOf(a migrate.Attempt) stage {
	if a.Promised || a.Progress == nil {
		return stage{converged: a.Converged, frozen: a.Frozen, promised: a.Promised}
	}
	p := a.Progress
	return stage{
		converged: a.Converged, frozen: a.Frozen, round: p.Round, pages: p.RoundSent, bytes: p.Bytes,
		wire: p.WireBytes, files: p.Files, fileBytes: p.FileBytes + p.FileBytesDone,
	}
}

// deadline is how long an attempt may stay at its stage, and the reason of the abort then.
func (w *worker) deadline(r migrate.Record, a migrate.Attempt) (allowed time.Duration, late string) {
	allowed = w.s.timing.Stall
	switch {
	case a.Promised:
		return w.s.timing.Prepared, fmt.Sprintf("%s did not finish restoring within %v after the transfer", r.To, w.s.timing.Prepared)
	case !a.Frozen:
		return allowed, fmt.Sprintf("no pages were transferred for %v", allowed)
	}
	// Of the last round nothing is told, and it can be long. The source has a limit of its own, unless it hangs.
	const margin, longest = 10, time.Hour
	if a.Progress == nil || a.Progress.EstimateMS <= 0 || r.Options.Verify {
		allowed = longest
	} else {
		allowed += time.Duration(min(margin*a.Progress.EstimateMS, migrate.Milliseconds(longest))) * time.Millisecond
	}
	return allowed, fmt.Sprintf("%s did not finish the final transfer within %v", r.From, allowed)
}

// decide writes a proposal; what the log says then is the record's business.
func (w *worker) decide(ctx context.Context, d migrate.Decided) error {
	d.At = now()
	r, err := w.s.write(ctx, w.id, d)
	if err == nil {
		w.logger.Info("decided", "decision", r.Decision(), logline.KeyState, r.State, logline.KeyReason, r.Reason)
	}
	return err
}

// attend starts the source, or finds out that it was started, and asks it for
// a sign of life when there was none for long. It returns why the attempt has
// to be given up, or nothing when ctx has ended or the source has promised:
// from then on its silence changes nothing.
func (w *worker) attend(ctx context.Context, r migrate.Record) (reason string) {
	w.hear()
	start := &migratev1.StartRequest{Ref: w.ref(r), Pid: int32(r.PID), Options: migratev1.NewOptions(r.Options), DestinationHost: r.To, AwaitFreeze: w.hooked() || w.armable(r) || w.s.wantsDetour(r) || w.s.readers.crowded()}
	for _, p := range r.Addresses {
		start.Addresses = append(start.Addresses, p.String())
	}
	if w.reservation != nil {
		start.PageAddress, start.Token, start.StoragePlan = w.reservation.pageAddress, w.reservation.token, w.reservation.storagePlan
	}
	if reason := w.start(ctx, r, start); reason != "" {
		return reason
	}
	// Without a page address Start is a question.
	question := &migratev1.StartRequest{Ref: start.GetRef(), Pid: start.GetPid()}
	for {
		if !wait.Sleep(ctx, w.s.timing.Silence-w.silence()) || w.known().Promised {
			return ""
		}
		if w.silence() < w.s.timing.Silence {
			continue
		}
		err := w.startOnce(ctx, r, question, w.s.timing.Ask)
		switch {
		case err == nil || ctx.Err() != nil || w.silence() < w.s.timing.Silence:
		case status.Code(err) == codes.NotFound:
			return r.From + " has no record of the migration"
		default:
			return fmt.Sprintf("%s has not responded for %v", r.From, w.s.timing.Silence)
		}
	}
}

func (w *worker) start(ctx context.Context, r migrate.Record, req *migratev1.StartRequest) (reason string) {
	for n := 0; ; n++ {
		err := w.startOnce(ctx, r, req, w.s.timing.Order)
		switch {
		case err == nil:
			return ""
		case ctx.Err() != nil:
			return ""
		case status.Code(err) == codes.NotFound && req.GetPageAddress() == "":
			return "the leader changed before it could start the migration on " + r.From
		case !transient(err):
			return fmt.Sprintf("%s could not start the migration: %s", r.From, Message(err))
		case w.silence() >= w.s.timing.Silence:
			return fmt.Sprintf("%s has not responded for %v", r.From, w.s.timing.Silence)
		}
		if !wait.Sleep(ctx, w.s.timing.pause(n)) {
			return ""
		}
	}
}

func (w *worker) startOnce(ctx context.Context, r migrate.Record, req *migratev1.StartRequest, timeout time.Duration) error {
	return w.s.ask(ctx, r.From, timeout, func(ctx context.Context, agent migratev1.AgentClient) error {
		_, err := agent.Start(ctx, req)
		if err == nil {
			w.hear()
		}
		return err
	})
}

// hear notes that the source is alive.
func (w *worker) hear() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.heard = time.Now()
}

// silence is how long the source has not been heard.
func (w *worker) silence() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.heard)
}
