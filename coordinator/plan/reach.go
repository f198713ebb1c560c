package plan

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	reachTimeout  = 5 * time.Second // covers gossip and the reconnection backoff
	reachInterval = 200 * time.Millisecond
)

// pollWhile calls pending until it returns false or ctx ends.
func pollWhile(ctx context.Context, pending func() bool) {
	for pending() && wait.Sleep(ctx, reachInterval) {
		continue
	}
}

// awaitRejoin waits for the hosts of a request that have yet to find this restarted server.
func (p *Planner) awaitRejoin(ctx context.Context, r Request) {
	if p.Rejoining == nil {
		return
	}
	pollWhile(ctx, func() bool {
		for host, last := range p.Rejoining() {
			if host == r.From || host == r.To || r.To == migrate.AnyHost && last == member.Alive {
				return true
			}
		}
		return false
	})
}

// processesOf lists the processes of a host. It retries an unreachable one, whose agent may have just started.
func (p *Planner) processesOf(ctx context.Context, host string) (all []migrate.Process, err error) {
	began := time.Now()
	pollWhile(ctx, func() bool {
		all, err = p.Fleet.ProcessesOf(ctx, host)
		silent, is := errors.AsType[*fleet.SilentError](err)
		return is && status.Code(silent.Err) != codes.Internal && time.Since(began) < reachTimeout
	})
	return all, err
}

// unlisted is the blocker for a source that did not list its processes.
func unlisted(err *fleet.SilentError) migrate.Finding {
	if status.Code(err.Err) == codes.Internal {
		return migrate.Findingf(migrate.CodeWorkload, "check that the container runtime or systemd works on that host, and try again", "%v", err)
	}
	return migrate.Findingf(migrate.CodeHostDown, "check that its agent is running and reachable", "%v", err)
}
