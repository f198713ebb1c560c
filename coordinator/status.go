package coordinator

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/metrics"
	"github.com/pagurus-project/pagurus/trust"
)

func (s *Server) status() api.Status {
	raft := s.log.Status()
	leader, _ := s.log.Leader()
	_, err := s.scheduler.Leading()
	status := api.Status{
		Name: s.config.Name, Version: s.config.Version, Leader: leader, Leads: err == nil,
		State: raft.State, Term: raft.Term, Last: raft.LastIndex, Applied: raft.Applied,
		Bootstrapped: s.log.Bootstrapped(), Expect: s.config.Expect, Founders: names(s.founders()),
		Servers: []api.Server{}, Hosts: []api.HostStatus{},
	}
	for _, server := range s.log.Servers() {
		status.Servers = append(status.Servers, api.Server{
			Name: server.Name, Address: server.Address, Voter: server.Voter, Status: "unknown",
		})
	}
	for _, m := range s.group.Members() {
		switch i := slices.IndexFunc(status.Servers, func(s api.Server) bool { return s.Name == m.Name }); {
		case m.Role == trust.RoleAgent:
			status.Hosts = append(status.Hosts, hostStatus(m))
		case i >= 0:
			status.Servers[i].Status = string(m.Status)
		default:
			status.Servers = append(status.Servers, api.Server{Name: m.Name, Address: m.Meta.Raft, Status: string(m.Status)})
		}
	}
	return status
}

func hostStatus(m member.Member) api.HostStatus {
	h := api.HostStatus{Name: m.Name, Status: string(m.Status), Version: m.Meta.Version}
	if m.Status == member.Alive { // otherwise it may be switched off
		h.FencedCopies, h.FencedMigration = m.Meta.Fenced.Count, m.Meta.Fenced.First
	}
	return h
}

// logAlarms logs each change in the copies that fenced hosts run. It runs while this server leads.
func (s *Server) logAlarms(ctx context.Context) {
	for logged := make(map[string]api.HostStatus); await(ctx, nil, membersInterval); {
		for _, m := range s.group.Members() {
			if m.Role != trust.RoleAgent {
				continue
			}
			h := hostStatus(m)
			switch before := logged[h.Name]; {
			case h.FencedCopies > 0 && h != before:
				s.logger.Error("ALARM: a fenced host still runs its copy of a process; see migratectl status",
					logline.KeyHost, h.Name, logline.KeyMigration, h.FencedMigration, "copies", h.FencedCopies)
			case h.FencedCopies == 0 && before.FencedCopies > 0:
				s.logger.Info("a fenced host no longer reports a copy", logline.KeyHost, h.Name, "status", h.Status)
			}
			logged[h.Name] = h
		}
	}
}

func (s *Server) moment() metrics.Moment {
	now := metrics.Moment{Status: s.status(), Expiries: s.enroller.Expiries()}
	if now.Status.Leads {
		now.Migrations, now.Drains = s.scheduler.Unsettled(), s.settings.Drains.All()
	}
	return now
}
