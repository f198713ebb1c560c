package scheduler

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// networks is implemented by [Agents] that can have paths probed.
type networks interface {
	Network(host string) (migratev1.NetworkClient, error)
}

// probePaths has the source test its paths to the destination. So does each earlier
// host that owns the address of a connection, because it will forward there next.
// Agents of a release without probes are skipped. It returns false if the
// destination does not answer.
func (s *Scheduler) probePaths(ctx context.Context, l look, use *migratev1.NetworkUse, f *found) bool {
	agents, ok := s.agents.(networks)
	if !ok || use == nil || l.from == l.to {
		return true
	}
	req := &migratev1.ProbePathRequest{DestinationHost: l.to, Use: use, DropConnections: l.options.DropConnections}
	for _, a := range s.routed(f.addresses) {
		req.RoutedAddresses = append(req.RoutedAddresses, a.String())
	}
	if l.options.ToPod != "" { // a pod has a tunnel of its own, so only the page port is tested
		req.Use, req.DropConnections = nil, true
	}
	err := s.reach(ctx, l.to, func(ctx context.Context, agent migratev1.AgentClient) error {
		resp, err := agent.Describe(ctx, &migratev1.DescribeRequest{})
		req.PageAddress = clip(resp.GetPageAddress())
		return err
	})
	if unreachable(err) {
		f.unreachable(l.to, err)
		return false
	}
	if req.GetPageAddress() == "" {
		return true
	}
	probe := func(host string) error {
		err := s.reach(ctx, host, func(ctx context.Context, _ migratev1.AgentClient) error {
			client, err := agents.Network(host)
			if err != nil {
				return err
			}
			resp, err := client.ProbePath(ctx, req)
			if err == nil {
				f.blockers = append(f.blockers, findings(resp.GetBlockers())...)
				f.warnings = append(f.warnings, findings(resp.GetWarnings())...)
				req.Use, req.OnlyIfOwner, req.RoutedAddresses = &migratev1.NetworkUse{Forwarded: resp.GetForeign()}, true, nil
			}
			return err
		})
		if status.Code(err) == codes.Unimplemented {
			return nil
		}
		return err
	}
	host := l.from
	if err = probe(host); err == nil && len(req.GetUse().GetForwarded()) > 0 {
		for _, earlier := range earlierHosts(s.log.Records(), l.from, l.pid) {
			if failed := probe(earlier); err == nil {
				host, err = earlier, failed
			}
			if len(req.GetUse().GetForwarded()) == 0 {
				return true // all owners have answered
			}
		}
	}
	if err != nil {
		hint := fmt.Sprintf("check that the agents on %s and %s are running and can reach each other", host, l.to)
		if host != l.from {
			hint += ", or reset the forwarded connections with --drop-connections"
		}
		f.block(migrate.CodeHostDown, hint, "cannot probe the path from %s to %s: %s", host, l.to, Message(err))
	}
	return true
}

// earlierHosts lists the hosts from which connections can have reached a host. Those
// that this process has left come first; it may also have inherited connections.
func earlierHosts(records []migrate.Record, host string, pid int) []string {
	var own, others []string
	at, reaches := host, map[string]bool{host: true}
	for _, r := range slices.Backward(records) {
		if r.Decision() != migrate.DecisionCommit || !reaches[r.To] {
			continue
		}
		reaches[r.From] = true
		if r.To == at && cmp.Or(r.ToPID, r.PID) == pid {
			own, at, pid = append(own, r.From), r.From, r.PID
		} else {
			others = append(others, r.From)
		}
	}
	seen := map[string]bool{host: true}
	return slices.DeleteFunc(append(own, others...), func(h string) bool {
		repeated := seen[h]
		seen[h] = true
		return repeated
	})
}
