package coordinator

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/coordinator/internal/enrollment"
)

func (s *Server) newEnrollment() *enrollment.Service {
	c := s.config
	return enrollment.New(enrollment.Config{
		Credentials: c.Credentials, Authority: c.Authority, JoinAddress: netip.AddrPortFrom(c.Advertise, c.TokenPort), GossipKey: c.Key,
		Log: s.log, Group: s.group, Logger: s.logger, Audit: s.audit.Logger,
		Leading: s.scheduler.Leading, Dial: s.conns.to, Caller: callerOf, Disconnect: s.conns.closeRemoved,
	})
}

// closeRemoved closes the connections to removed hosts, which must not get a successor's commands.
func (c *conns) closeRemoved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, d := range c.open {
		if _, ok := c.group.Member(id.Role, id.Name); !ok {
			d.conn.Close()
			delete(c.open, id)
		}
	}
}
