package scheduler

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// storages is implemented by [Agents] whose storage plans can be relayed.
type storages interface {
	Storage(host string) (migratev1.StorageClient, error)
}

// inspect has the source inspect a process. For a container or unit, it relays the queries of the storage plan.
func (s *Scheduler) inspect(ctx context.Context, agent migratev1.AgentClient, l look, req *migratev1.InspectRequest) (*migratev1.InspectResponse, error) {
	agents, canRelay := s.agents.(storages)
	req.CanRelay = canRelay
	if resp, err := agent.Inspect(ctx, req); err != nil || !canRelay || !resp.GetNeedsRelay() {
		return resp, err
	}
	source, err := agents.Storage(l.from)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := source.InspectWorkload(ctx)
	if err == nil {
		err = stream.Send(&migratev1.InspectWorkloadRequest{Inspect: req, SourceHost: l.from, DestinationHost: l.to, StorageOnly: l.storageOnly, Unmeasured: l.anyHost || l.ref != nil})
	}
	for err == nil || errors.Is(err, io.EOF) { // Recv has the reason why Send has failed
		var resp *migratev1.InspectWorkloadResponse
		switch resp, err = stream.Recv(); {
		case err != nil || resp.GetResult() != nil:
			return resp.GetResult(), err
		case len(resp.GetQuery()) > 0:
			err = stream.Send(s.queryStorage(ctx, agents, l, resp.GetQuery()))
		case l.searched != nil:
			l.searched(resp.GetSearchedFiles())
		}
	}
	return nil, err
}

func (s *Scheduler) queryStorage(ctx context.Context, agents storages, l look, query []byte) *migratev1.InspectWorkloadRequest {
	if l.to == "" {
		return &migratev1.InspectWorkloadRequest{Unreachable: true}
	}
	var resp *migratev1.QueryStorageResponse
	err := s.reach(ctx, l.to, func(ctx context.Context, _ migratev1.AgentClient) error {
		destination, err := agents.Storage(l.to)
		if err == nil {
			resp, err = destination.QueryStorage(ctx, &migratev1.QueryStorageRequest{Query: query})
		}
		return err
	})
	if err != nil {
		return &migratev1.InspectWorkloadRequest{Error: Message(err), Unsupported: status.Code(err) == codes.Unimplemented, Unreachable: unreachable(err)}
	}
	return &migratev1.InspectWorkloadRequest{Answer: resp.GetAnswer()}
}

// dataPlaces are not stored, so the size of a message bounds them.
func dataPlaces(list []*migratev1.DataPlace) (all []migrate.DataPlace) {
	for _, p := range list {
		all = append(all, migrate.DataPlace{
			Path: clip(p.GetPath()), Class: migrate.DataClass(Name(p.GetClass())), Reason: clip(p.GetReason()),
			Measured: p.GetMeasured(), Files: p.GetFiles(), Bytes: p.GetBytes(),
		})
	}
	return all
}

// planStorageFor adds the storage plan for another destination to what an inspection has found.
func (s *Scheduler) planStorageFor(ctx context.Context, l look, f *found) {
	var planned found
	l.storageOnly, l.anyHost = true, false
	s.lookAtSource(ctx, l, &planned)
	f.storage, f.blockers, f.warnings = planned.storage, mergeFindings(f.blockers, planned.blockers), mergeFindings(f.warnings, planned.warnings)
}

func mergeFindings(known, more []migrate.Finding) []migrate.Finding {
	details := make(map[string]bool)
	for _, f := range known {
		details[f.Detail] = true
	}
	for _, f := range more {
		if !details[f.Detail] {
			known = append(known, f)
		}
	}
	return known
}
