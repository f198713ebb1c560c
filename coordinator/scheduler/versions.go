package scheduler

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// blockedByVersion adds a blocker, and reports that, if a host's error says that it is of another release than this server or the source.
func (s *Scheduler) blockedByVersion(ctx context.Context, f *found, err error, host, source string) bool {
	code := status.Code(err)
	if code != codes.Unimplemented && code != codes.InvalidArgument {
		return false
	}
	own, sources := s.versionOf(ctx, host), s.versionOf(ctx, source)
	// Agents of earlier releases call an inventory invalid that is only newer.
	if code == codes.InvalidArgument && (own == "" || sources == "" || own == sources) {
		return false
	}
	who := fmt.Sprintf("the agent on %s, version %.60q,", host, own)
	if own != sources {
		who += fmt.Sprintf(" unlike version %.60q on %s,", sources, source)
	}
	f.block(migrate.CodeVersion, "upgrade the older agent", "%s does not support the request: %s", who, Message(err))
	return true
}

// versionOf is that of a host's agent; empty if it does not say.
func (s *Scheduler) versionOf(ctx context.Context, host string) (version string) {
	_ = s.ask(ctx, host, s.timing.Reach, func(ctx context.Context, agent migratev1.AgentClient) error {
		resp, err := agent.Describe(ctx, &migratev1.DescribeRequest{})
		version = resp.GetAgentVersion()
		return err
	})
	return version
}
