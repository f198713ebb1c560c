package scheduler

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// postCopy takes a migration from the thaw to the arrival of the last page:
//
//  1. The source is told to dispose of its copy. It hands over streams and packets
//     at once, but answers only when the destination no longer needs the memory.
//  2. Meanwhile the destination is polled for its progress.
//  3. If the source answers without the destination's confirmation, or was fenced,
//     the destination is told so, and kills a process that still lacks pages.
//  4. If the destination finishes first, or was fenced, the source is told to stop waiting.
func (w *worker) postCopy(ctx context.Context, r migrate.Record) error {
	var source *migratev1.DisposeResponse // nil until it has answered
	var memory *migratev1.PostCopy        // nil until the outcome is known
	if r.Source == migrate.OutcomeOpen && r.Target == migrate.OutcomeRunning {
		race, finish := context.WithCancel(ctx)
		var both sync.WaitGroup
		both.Go(func() {
			defer finish()
			source, _ = w.disposeAfterPostCopy(race, r, false) // fails only if the race is over
		})
		both.Go(func() {
			defer finish()
			memory, _ = w.awaitMemory(race, r, false)
		})
		both.Wait()
		// Losing leadership also ends both calls, but says nothing about either host.
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	if memory == nil {
		memory = source.GetPostCopy()
	}
	var err error
	if memory == nil && r.Target == migrate.OutcomeRunning {
		memory, err = w.awaitMemory(ctx, r, true)
	}
	if err == nil && source == nil && r.Source == migrate.OutcomeOpen {
		source, err = w.disposeAfterPostCopy(ctx, r, true)
	}
	if err != nil {
		return err
	}
	event := migrate.SourceSettled{Outcome: migrate.OutcomeDisposed, Lost: clip(source.GetLost()), At: now(), PostCopy: migrate.Round{
		Pages: memory.GetPages(), Bytes: memory.GetBytes(), WireBytes: memory.GetWireBytes(), MS: Finite(memory.GetMs()),
	}}
	if lost := memory.GetLost(); lost != "" {
		event.ProcessLost, event.Lost = true, clip(lost)
		w.logger.Error("process lost in post-copy", logline.KeyReason, event.Lost)
	} else if r.Target == migrate.OutcomeRunning {
		w.logger.Info("moved", logline.KeyHost, r.To)
	}
	return w.write(ctx, event)
}

// disposeAfterPostCopy returns the source's answer, which is empty if the source does not know the migration.
func (w *worker) disposeAfterPostCopy(ctx context.Context, r migrate.Record, over bool) (answer *migratev1.DisposeResponse, err error) {
	call := func(ctx context.Context, agent migratev1.AgentClient) error {
		resp, err := agent.Dispose(ctx, &migratev1.DisposeRequest{Ref: w.ref(r), AddressesIndex: w.s.addressesIndex(), PostCopyOver: over})
		if err = unlessNotFound(err); err == nil {
			answer = &migratev1.DisposeResponse{Lost: resp.GetLost(), PostCopy: resp.GetPostCopy()}
		}
		return err
	}
	if over {
		err = w.order(ctx, r, migrate.SideSource, "kill its frozen copy", call)
		return answer, err
	}
	// A timeout is normal here. The destination reports a source that has stopped sending.
	for n := 0; w.s.ask(ctx, r.From, w.s.timing.Order, call) != nil; n++ {
		if !wait.Sleep(ctx, w.s.timing.pause(n)) {
			return nil, ctx.Err()
		}
	}
	return answer, nil
}

// awaitMemory polls the destination, which delays each answer briefly, until no page is missing or the process is lost.
func (w *worker) awaitMemory(ctx context.Context, r migrate.Record, sourceLost bool) (memory *migratev1.PostCopy, err error) {
	for {
		err := w.order(ctx, r, migrate.SideTarget, "receive the remaining pages", func(ctx context.Context, agent migratev1.AgentClient) error {
			resp, err := agent.Decide(ctx, &migratev1.DecideRequest{
				Ref: w.ref(r), Decision: migratev1.Decision_DECISION_COMMIT, AddressesIndex: w.s.addressesIndex(),
				AwaitMemory: true, SourceLost: sourceLost,
			})
			if memory = resp.GetPostCopy(); resp.GetOutcome() == migratev1.Outcome_OUTCOME_UNKNOWN {
				memory = &migratev1.PostCopy{Lost: fmt.Sprintf("%s was restarted during post-copy", r.To)}
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		if memory.GetMissingPages() == 0 || memory.GetLost() != "" {
			return cmp.Or(memory, &migratev1.PostCopy{}), nil
		}
		w.update(func(a *migrate.Attempt) {
			a.Progress = &migrate.Progress{
				Round: len(r.Measured.Rounds), RoundPages: memory.GetPages() + memory.GetMissingPages(), RoundSent: memory.GetPages(),
				Bytes: r.Measured.Bytes + memory.GetBytes(), WireBytes: r.Measured.WireBytes + memory.GetWireBytes(),
				PostCopy: true, Disconnected: memory.GetDisconnected(),
			}
		})
	}
}
