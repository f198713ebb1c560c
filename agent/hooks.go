package agent

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/hook"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// RunHook runs one of this host's programs.
func (o orders) RunHook(ctx context.Context, req *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
	began := time.Now()
	err := hook.Run(ctx, o.agent.config.HooksDir, req.GetProgram(), migrate.Point(req.GetPoint()), req.GetCall())
	o.agent.logger.Info("hook", keyMigration, req.GetMigration(), "program", req.GetProgram(), "point", req.GetPoint(), "took", time.Since(began), keyError, err)
	if veto, is := errors.AsType[*hook.Veto](err); is {
		return &migratev1.RunHookResponse{Vetoed: true, Reason: veto.Reason}, nil
	}
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &migratev1.RunHookResponse{}, nil
}

// Freeze ends awaitFreeze.
func (o orders) Freeze(_ context.Context, req *migratev1.FreezeRequest) (*migratev1.FreezeResponse, error) {
	s, err := o.agent.find(req.GetRef())
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, status.Errorf(codes.NotFound, "migration %s is unknown to this agent", req.GetRef().GetMigration())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.freezable:
	default:
		close(s.freezable)
	}
	return &migratev1.FreezeResponse{}, nil
}

// awaitFreeze is called by the engine. It tells whoever leads, and returns when that has called the hooks.
func (s *session) awaitFreeze(ctx context.Context, estimate time.Duration) error {
	s.standing(&migratev1.ReportRequest{Event: &migratev1.ReportRequest_Converged{Converged: &migratev1.Converged{EstimateMs: migrate.Milliseconds(estimate)}}})
	defer s.standing(nil)
	select {
	case <-s.freezable:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
