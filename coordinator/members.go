package coordinator

// Events are changes of the log, and gossip is not in it. So the leader writes down what it knows of each daemon whenever that differs
// from what was written last, by whatever leader. It is news and no more: nothing is decided by it.

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/trust"
)

// membersInterval bounds how much of the log a daemon takes that comes and goes, or says so.
const membersInterval = time.Second

// recordMembers runs while this server leads.
func (s *Server) recordMembers(ctx context.Context) {
	for {
		if err := s.writeMembers(ctx); err != nil && ctx.Err() == nil {
			s.logger.Warn("failed to record membership changes", logline.KeyError, err)
		}
		if !await(ctx, nil, membersInterval) {
			return
		}
	}
}

func nameOf(m member.Member) string { return m.Name + "/" + string(m.Role) }

func (s *Server) writeMembers(ctx context.Context) error {
	if s.needRoom() != nil {
		return nil //nolint:nilerr // ballast is for migrations, and news can wait
	}
	introduced, known := s.conns.introduced() && len(s.rejoining()) == 0, make(map[string]bool)
	for _, m := range s.group.Heard() { // who may be yet to be asked
		known[nameOf(m)] = m.Status == member.Alive
	}
	for _, m := range s.group.Members() {
		now := api.Member{
			Name: m.Name, Role: m.Role, Status: string(m.Status), Version: m.Meta.Version,
			Leads: m.Role == trust.RoleCoordinator && m.Name == s.config.Name,
		}
		name := nameOf(m)
		known[name] = true
		if before, _ := s.settings.Members.Find(name); before == now {
			continue
		}
		if err := s.settings.Members.Put(ctx, name, now); err != nil {
			return err
		}
	}
	// A server that has started since one was last alive never hears of it, and no list has it any more.
	for _, name := range s.settings.Members.Names() {
		if known[name] || !introduced {
			continue
		}
		if err := s.settings.Members.Remove(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// rejoinTimeout is how long after its start a server waits for the hosts in the log. Agents look for it every ten seconds.
const rejoinTimeout = 30 * time.Second

// rejoining returns the last status of each host in the log that this server has not heard from, until rejoinTimeout.
func (s *Server) rejoining() map[string]member.Status {
	if time.Since(s.conns.began) >= rejoinTimeout {
		return nil
	}
	hosts := make(map[string]member.Status)
	for _, m := range s.settings.Members.All() {
		if _, known := s.group.Member(m.Role, m.Name); !known && m.Role == trust.RoleAgent {
			hosts[m.Name] = member.Status(m.Status)
		}
	}
	return hosts
}

// addressOf is that of a host's agent; empty if gossip knows none.
func (s *Server) addressOf(host string) string {
	m, _ := s.group.Member(trust.RoleAgent, host)
	address, _, _ := net.SplitHostPort(m.Meta.GRPC)
	return address
}

// allKnowEvents reports whether every coordinator is known to apply the log entries of this release.
func (s *Server) allKnowEvents() bool {
	return !slices.ContainsFunc(s.log.Servers(), func(server replog.Server) bool {
		m, known := s.group.Member(trust.RoleCoordinator, server.Name)
		return !known || m.Meta.Events < replog.Events
	})
}
