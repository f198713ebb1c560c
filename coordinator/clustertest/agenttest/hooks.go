package agenttest

import (
	"context"
	"time"

	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// PredictedMS is the downtime that sources expect.
const PredictedMS = 3

func agree(context.Context, *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
	return &migratev1.RunHookResponse{}, nil
}

// RunHook asks Hook.
func (a *Agent) RunHook(ctx context.Context, req *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
	if a.Hook == nil {
		return a.UnimplementedAgentServer.RunHook(ctx, req)
	}
	return a.Hook(ctx, req)
}

// Freeze ends awaitFreeze.
func (a *Agent) Freeze(_ context.Context, req *migratev1.FreezeRequest) (*migratev1.FreezeResponse, error) {
	h, err := a.half(req.GetRef())
	if h != nil {
		select {
		case h.freezable <- struct{}{}:
		default:
		}
	}
	return &migratev1.FreezeResponse{}, err
}

// awaitFreeze reports whether a source goes on.
func (a *Agent) awaitFreeze(ctx context.Context, h *half) bool {
	for h.freezable != nil {
		_, _ = a.report(ctx, h, &migratev1.ReportRequest{Event: &migratev1.ReportRequest_Converged{Converged: &migratev1.Converged{EstimateMs: PredictedMS}}})
		select {
		case <-h.freezable:
			return true
		case <-time.After(a.world.repeat):
		case <-h.over:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}
