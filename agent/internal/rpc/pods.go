package rpc

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/podop"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// PodService implements [migratev1.PodsServer].
type PodService struct {
	migratev1.UnimplementedPodsServer
	Operate podop.Func
}

// OperatePod runs a step before or after the migration of a Kubernetes pod.
func (s PodService) OperatePod(ctx context.Context, req *migratev1.OperatePodRequest) (*migratev1.OperatePodResponse, error) {
	result, err := s.Operate(ctx, req.GetOperation(), req.GetPod(), req.GetArgument())
	return &migratev1.OperatePodResponse{Result: result}, convert.Status(codes.FailedPrecondition, err)
}
