package rpc

import (
	"context"
	"errors"
	"sync"

	"google.golang.org/grpc/codes"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// StorageService implements [migratev1.StorageServer].
type StorageService struct {
	migratev1.UnimplementedStorageServer
	Agent  *Service
	Answer func(ctx context.Context, query []byte) ([]byte, error)
}

// QueryStorage answers a query of another host's storage plan.
func (s StorageService) QueryStorage(ctx context.Context, req *migratev1.QueryStorageRequest) (*migratev1.QueryStorageResponse, error) {
	answer, err := s.Answer(ctx, req.GetQuery())
	if errors.Is(err, engine.ErrNoWorkloads) { // Reserve has the blocker for that
		return nil, convert.Status(codes.Unimplemented, err)
	}
	return &migratev1.QueryStorageResponse{Answer: answer}, convert.Status(codes.FailedPrecondition, err)
}

// InspectWorkload runs the source's preflight of a container or unit.
func (s StorageService) InspectWorkload(stream migratev1.Storage_InspectWorkloadServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	r := &storageRelay{stream: stream}
	result, err := s.Agent.inspect(stream.Context(), first.GetInspect(), engine.StorageLink{
		Ask: r.ask, From: first.GetSourceHost(), To: first.GetDestinationHost(), Only: first.GetStorageOnly(), Unmeasured: first.GetUnmeasured(),
		Searched: func(files uint64) {
			_ = r.send(&migratev1.InspectWorkloadResponse{SearchedFiles: files}) // a broken stream ends the context
		},
	})
	if err != nil {
		return err
	}
	return r.send(&migratev1.InspectWorkloadResponse{Result: result})
}

type storageRelay struct {
	sending sync.Mutex
	stream  migratev1.Storage_InspectWorkloadServer
}

func (r *storageRelay) send(resp *migratev1.InspectWorkloadResponse) error {
	r.sending.Lock()
	defer r.sending.Unlock()
	return r.stream.Send(resp)
}

func (r *storageRelay) ask(ctx context.Context, query []byte) ([]byte, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	if err := r.send(&migratev1.InspectWorkloadResponse{Query: query}); err != nil {
		return nil, err
	}
	switch reply, err := r.stream.Recv(); {
	case err != nil:
		return nil, err
	case reply.GetUnsupported():
		return nil, errors.ErrUnsupported
	case reply.GetUnreachable():
		return nil, engine.ErrNoDestination
	case reply.GetError() != "":
		return nil, errors.New("on the destination: " + reply.GetError())
	default:
		return reply.GetAnswer(), nil
	}
}
