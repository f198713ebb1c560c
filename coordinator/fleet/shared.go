package fleet

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// How often a host is asked the same for a shared fleet, in the long run and at once.
const (
	sharedEvery = 250 * time.Millisecond
	sharedBurst = 4
)

// Shared is the same fleet for clients, of whom hundreds may poll. A host is asked for its description, and for its processes, four
// times a second at most, and all who have waited meanwhile get that answer: so none is older than its question. giveWay is
// called just before, and may put that off.
func (f *Fleet) Shared(giveWay func(context.Context)) *Fleet {
	shared := *f
	shared.Agents = &sharedAgents{agents: f.Agents, giveWay: giveWay, minTimeout: f.MinTimeout}
	return &shared
}

type sharedAgents struct {
	agents  scheduler.Agents
	giveWay func(context.Context)
	waiting singleflight.Group
	limits  sync.Map // of limit, by the same keys

	minTimeout time.Duration
}

// A limit is that of one question. An answer that a host is slow to end is in memory meanwhile.
type limit struct {
	begun *rate.Limiter
	open  *semaphore.Weighted
}

func (s *sharedAgents) Agent(host string) (migratev1.AgentClient, error) {
	agent, err := s.agents.Agent(host)
	if err != nil {
		return nil, err
	}
	return sharedAgent{agent, host, s}, nil
}

// share returns the answer to a call that begins after now. Nobody may write to it.
func share[T any](ctx context.Context, s *sharedAgents, key string, call func(context.Context) (*T, error)) (*T, error) {
	answered := s.waiting.DoChan(key, func() (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(hostPatience, s.minTimeout)) // others may wait when he has gone
		defer cancel()
		stored, _ := s.limits.LoadOrStore(key, limit{rate.NewLimiter(rate.Every(sharedEvery), sharedBurst), semaphore.NewWeighted(sharedBurst)})
		l := stored.(limit)
		<-time.After(l.begun.Reserve().Delay())
		if err := l.open.Acquire(ctx, 1); err != nil {
			return (*T)(nil), err
		}
		defer l.open.Release(1)
		s.giveWay(ctx)
		s.waiting.Forget(key) // who comes from now on waits for the next one
		return call(ctx)
	})
	select {
	case answer := <-answered:
		return answer.Val.(*T), answer.Err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type sharedAgent struct {
	migratev1.AgentClient
	host   string
	shared *sharedAgents
}

func (a sharedAgent) Describe(ctx context.Context, req *migratev1.DescribeRequest, options ...grpc.CallOption) (*migratev1.DescribeResponse, error) {
	return share(ctx, a.shared, a.host+" describe "+req.String(), func(ctx context.Context) (*migratev1.DescribeResponse, error) {
		return a.AgentClient.Describe(ctx, req, options...)
	})
}

func (a sharedAgent) ListProcesses(ctx context.Context, req *migratev1.ListProcessesRequest, options ...grpc.CallOption) (*migratev1.ListProcessesResponse, error) {
	return share(ctx, a.shared, a.host+" list "+req.String(), func(ctx context.Context) (*migratev1.ListProcessesResponse, error) {
		return a.AgentClient.ListProcesses(ctx, req, options...)
	})
}
