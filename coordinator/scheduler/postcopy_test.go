package scheduler

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// copyingAgents are the agents of a post-copy that never ends. They also receive
// calls whose context is cancelled, as a real agent can.
type copyingAgents struct {
	migratev1.AgentClient

	t *testing.T
}

func (a copyingAgents) Agent(string) (migratev1.AgentClient, error) { return a, nil }

func (a copyingAgents) Decide(ctx context.Context, req *migratev1.DecideRequest, _ ...grpc.CallOption) (*migratev1.DecideResponse, error) {
	if req.GetSourceLost() {
		a.t.Error("the destination was told to kill the process")
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (a copyingAgents) Dispose(ctx context.Context, req *migratev1.DisposeRequest, _ ...grpc.CallOption) (*migratev1.DisposeResponse, error) {
	if req.GetPostCopyOver() {
		a.t.Error("the source was told to discard the missing pages")
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

type logWithoutAddresses struct{ Log }

func (logWithoutAddresses) Addresses() ([]migrate.Address, uint64) { return nil, 0 }

func TestPostCopySurvivesLostLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &worker{s: &Scheduler{log: logWithoutAddresses{}, agents: copyingAgents{t: t}, timing: DefaultTiming()}}
		ctx, loseLeadership := context.WithCancel(t.Context())
		go func() {
			synctest.Wait() // until both calls are pending
			loseLeadership()
		}()
		err := w.postCopy(ctx, migrate.Record{State: migrate.StateCommitted, Source: migrate.OutcomeOpen, Target: migrate.OutcomeRunning})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want a cancellation", err)
		}
	})
}
