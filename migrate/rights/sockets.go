package rights

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// CheckQueues is [Limit.Check] for connections that wait to be accepted by the listeners of an image, which have these ports.
func (l *Limit) CheckQueues(queues *image.AcceptQueues, ports map[uint16]bool) []string {
	if l == nil {
		return nil
	}
	c := check{Limit: l}
	for _, q := range queues.Queues {
		for _, s := range q.Connections {
			c.refuse(!ports[s.Local.Port()], "a connection is queued at %v, where the process does not listen", s.Local) // it would be reset
			c.connection(s)
		}
	}
	for _, sent := range queues.Sent {
		c.messages(sent.Queue)
		if client := sent.Closed; client != nil {
			c.refuse(!c.has(client.UID, client.GID), "a connection of user %d and group %d is queued on a unix socket", client.UID, client.GID)
		}
	}
	return c.found
}

func (c *check) sockets() {
	m := c.image
	held := make([]bool, len(m.Files))
	open := make([]bool, len(m.Sockets)) // nobody looks into those that are on their way themselves
	for i := range m.Processes {
		for _, d := range m.Processes[i].Descriptors {
			held[d.File] = true
			if f := &m.Files[d.File]; f.Kind == image.FileSocket {
				open[f.Socket] = true
			}
		}
	}
	for i := range m.Sockets {
		c.unixSocket(&m.Sockets[i])
		for _, q := range m.Sockets[i].Queue {
			for _, passed := range q.Passed {
				held[passed] = held[passed] || open[i] && len(q.Data) > 0 // or it is not found again
			}
		}
	}
	for i := range m.Files {
		for _, o := range m.Files[i].Generic {
			c.refuse(privileged(o.Level, o.Name, o.Value), "a unix or netlink socket has an option that requires root")
		}
		// One that is not made is not found to be in another one's way, whose packets would be held, or who would get its datagrams.
		// One that is not found again, or counts as cut, would stay in repair mode, in which connections can be forged.
		switch f := &m.Files[i]; {
		case f.TCP != nil:
			c.end(f.TCP.Local, f.TCP.UID, f.TCP.GID, held[i])
			c.refuse(f.Cut != nil, "the connection at %v was dropped by a checkpoint", f.TCP.Local)
			c.connection(f.TCP)
		case f.UDP != nil:
			c.end(f.UDP.Local, f.UDP.UID, f.UDP.GID, held[i])
			c.options(f.UDP.Local, f.UDP.Options, f.UDP.Headers)
			c.refuse(f.UDP.Unfinished != nil && f.UDP.Unfinished.Mark != 0, "the socket at %v has a corked datagram with a mark (SO_MARK)", f.UDP.Local)
			for _, d := range f.UDP.Queue {
				c.refuse(!takes(f.UDP, d.To), "the socket at %v has a datagram for %v", f.UDP.Local, d.To)
			}
		case f.Netlink != nil:
			c.refuse(slices.ContainsFunc(f.Netlink.Options, func(o image.Option) bool { return privileged(o.Level, o.Name, o.Value) }), "a netlink socket has an option that requires root")
		}
	}
	for _, t := range m.Tracked {
		c.refuse(t.Translated(), "the connection at %v has a NAT binding", t.Local)
	}
	for _, s := range m.Orphans {
		c.connection(s)
	}
}

// takes reports a socket that has a port in that version of IP. In the other one somebody else may have it.
func takes(s *udp.Socket, to netip.AddrPort) bool {
	local := s.Local.Addr().Unmap()
	only := func(o inet.Option) bool {
		return o.Level == unix.SOL_IPV6 && o.Name == unix.IPV6_V6ONLY && isSet(o.Value)
	}
	both := local.Is6() && local.IsUnspecified() && inet.Value(s.Options, unix.SOL_IPV6, unix.IPV6_V6ONLY) != nil && !slices.ContainsFunc(s.Options, only)
	return to.Port() == s.Local.Port() && (both || local.Is4() == to.Addr().Unmap().Is4())
}

func isSet(value []byte) bool { return slices.ContainsFunc(value, func(b byte) bool { return b != 0 }) }

// end looks at what a socket takes up. Those of one user may share a port (SO_REUSEPORT), and a connection can become a listener again.
func (c *check) end(local netip.AddrPort, uid, gid uint32, held bool) {
	c.refuse(!held, "no process has the socket at %v open", local)
	c.refuse(!c.has(uid, gid), "the socket at %v was created by user %d and group %d", local, uid, gid)
	c.refuse(local.Port() != 0 && local.Port() < c.firstPort && !slices.Contains(c.addresses, local.Addr().Unmap()), "the socket at %v has a port below %d", local, c.firstPort)
}

func (c *check) connection(s *tcprepair.Socket) {
	c.options(s.Local, s.Options, s.Headers)
	c.options(s.Local, s.Own, nil)
}

func (c *check) options(local netip.AddrPort, options, headers []inet.Option) {
	if len(headers) > 0 || slices.ContainsFunc(options, func(o inet.Option) bool { return privileged(o.Level, o.Name, o.Value) }) {
		c.refuse(true, "the socket at %v has an option that requires root", local)
	}
}

// privileged reports an option by which a socket gets past routes, firewalls or queues, or hears what is others' (socket(7), ip(7)).
func privileged(level, name int, value []byte) bool {
	switch [2]int{level, name} {
	case [2]int{unix.SOL_SOCKET, unix.SO_PRIORITY}:
		const highest = 6
		return len(value) > 0 && (value[0] > highest || isSet(value[1:]))
	case [2]int{unix.SOL_SOCKET, unix.SO_MARK}, [2]int{unix.SOL_IP, unix.IP_TRANSPARENT}, [2]int{unix.SOL_NETLINK, unix.NETLINK_LISTEN_ALL_NSID},
		[2]int{unix.SOL_SOCKET, unix.SO_DEBUG}, [2]int{unix.SOL_SOCKET, unix.SO_PREFER_BUSY_POLL}, [2]int{unix.SOL_SOCKET, unix.SO_BUSY_POLL_BUDGET}:
		return isSet(value)
	case [2]int{unix.SOL_SOCKET, unix.SO_TXTIME}: // of struct sock_txtime the clock; zero if it was never set
		return len(value) >= 4 && (value[0] > unix.CLOCK_MONOTONIC || isSet(value[1:4]))
	case [2]int{unix.SOL_IP, unix.IP_XFRM_POLICY}, [2]int{unix.SOL_IPV6, unix.IPV6_XFRM_POLICY}, [2]int{unix.SOL_IPV6, unix.IPV6_JOIN_ANYCAST}:
		return true
	}
	return false
}

// logs are the sockets that are connected to in a user's name. All may, and the way there is root's.
var logs = []string{"/dev/log", "/run/systemd/journal/dev-log", "/run/systemd/journal/socket", "/run/systemd/journal/stdout"}

// unixSocket sees that nobody takes one for another user's, by SO_PEERCRED or SCM_CREDENTIALS.
func (c *check) unixSocket(s *image.Socket) {
	if len(s.ToName) > 0 {
		abstract := s.ToName[0] == 0 && s.Type == unix.SOCK_DGRAM
		c.refuse(!abstract && !slices.Contains(logs, string(s.ToName)), "a socket of the process is connected to %q, which is not a system log socket", s.ToName)
		// Or others would send what is in their queues by way of this one.
		inside := s.Peer != image.None || s.Ended || s.Listens || s.Client != nil
		c.refuse(inside, "the socket connected to %q has a second connection", s.ToName)
	}
	if s.Peer != image.None {
		c.refuse(len(c.image.Sockets[s.Peer].ToName) > 0, "the socket connected to %q has a second connection", c.image.Sockets[s.Peer].ToName)
	}
	if s.Peer != image.None || s.Listens {
		c.refuse(!c.has(s.PeerUID, s.PeerGID), "a unix socket of the process was created by user %d and group %d", s.PeerUID, s.PeerGID)
	}
	if s.Client != nil {
		c.refuse(!c.has(s.Client.UID, s.Client.GID), "a unix socket of the process was connected by user %d and group %d", s.Client.UID, s.Client.GID)
	}
	if s.File != nil {
		c.refuse(!c.has(s.File.UID, s.File.GID), "the socket %s belongs to user %d and group %d", s.File.Path, s.File.UID, s.File.GID)
	}
	c.messages(s.Queue)
}

// Vouch gives messages senders that the users could have named (SCM_CREDENTIALS, unix(7)): one of them, and a process of their
// tree, which has at least one. Those without a sender stay so.
func (l *Limit) Vouch(queue []image.Message, tree []int) {
	if l == nil {
		return
	}
	for i := range queue {
		if m := &queue[i]; m.Known {
			m.UID, m.GID = l.Owner(m.UID, m.GID)
			if !slices.Contains(tree, m.PID) {
				m.PID = tree[0]
			}
		}
	}
}

func (c *check) messages(queue []image.Message) {
	for _, m := range queue {
		c.refuse(m.Known && !c.has(m.UID, m.GID), "a message from user %d and group %d is queued on a unix socket", m.UID, m.GID)
	}
}
