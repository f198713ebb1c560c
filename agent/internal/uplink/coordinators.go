// Package uplink is the agent's client side of the coordinators: gRPC connections for reports, the renewal of
// certificates, and the proxy from local Unix sockets to the HTTP API. Any goroutine may call it.
package uplink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/cluster/member"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// Config names the files that the agent keeps up to date.
type Config struct {
	Credentials *trust.Credentials
	Renew       []string // certificate files; missing ones are skipped
	SeedsFile   string   // the coordinators' gossip addresses; may be empty
}

// Coordinators is a pool of connections to the coordinators that gossip knows. Any will do for a call: a follower forwards it to the leader.
type Coordinators struct {
	daemon *daemon.Daemon
	config Config
	group  *member.Group

	mu    sync.Mutex
	open  map[string]link // by name; nil after close
	first string          // answered last, so it is asked first
	slow  int             // consecutive rounds in which every coordinator timed out
}

// Start connects to each coordinator as gossip finds it, so that no report in a freeze has to, and keeps the certificates current.
func Start(d *daemon.Daemon, group *member.Group, config Config) *Coordinators {
	c := &Coordinators{daemon: d, config: config, group: group, open: make(map[string]link)}
	d.Closers.Push("connections", c.close)
	d.Tasks.Go(c.keepCertificates)
	d.Tasks.Go(func() {
		for d.Alive.Err() == nil {
			changed := group.Changed()
			for _, m := range c.alive() {
				_, _ = c.connect(m) // a call reports the error
			}
			select {
			case <-changed:
			case <-d.Alive.Done():
			}
		}
	})
	return c
}

func (c *Coordinators) alive() []member.Member {
	return slices.DeleteFunc(c.group.Members(), func(m member.Member) bool { return m.Role != trust.RoleCoordinator || m.Status != member.Alive })
}

// A link is a connection to a coordinator.
type link struct {
	address string
	conn    *grpc.ClientConn
}

var errNoCoordinator = errors.New("this agent has not discovered a coordinator yet")

// known returns the coordinators in the order to ask them: the one that answered last, the
// other live ones, and then the rest, whose gossip alone may have failed.
func (c *Coordinators) known() []member.Member {
	first := c.Preferred()
	all := slices.DeleteFunc(c.group.Members(), func(m member.Member) bool { return m.Role != trust.RoleCoordinator })
	rank := func(m member.Member) int {
		switch {
		case m.Status == member.Alive && m.Name == first:
			return 0
		case m.Status == member.Alive:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(all, func(a, b member.Member) int { return rank(a) - rank(b) })
	return all
}

// awaitLost reports whether gossip declares a live coordinator dead before until is closed.
func (c *Coordinators) awaitLost(m member.Member, until <-chan struct{}) bool {
	for {
		changed := c.group.Changed()
		if now, _ := c.group.Member(m.Role, m.Name); m.Status == member.Alive && now.Status == member.Dead {
			return true
		}
		select {
		case <-changed:
		case <-until:
			return false
		}
	}
}

// Preferred returns the coordinator to ask first, or "".
func (c *Coordinators) Preferred() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.first
}

// Prefer sets the coordinator to ask first.
func (c *Coordinators) Prefer(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.first = name
}

// PreferCaller asks the caller of an RPC first from now on. It is the leader, and any other would add a hop to the freeze.
func (c *Coordinators) PreferCaller(ctx context.Context) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return
	}
	if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
		if id, err := trust.Peer(info.State); err == nil {
			c.Prefer(id.Name)
		}
	}
}

// connect returns the connection to a coordinator, and starts establishing it.
func (c *Coordinators) connect(m member.Member) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil { // a report can race with the shutdown
		return nil, fmt.Errorf("connecting to coordinator %s: %w", m.Name, net.ErrClosed)
	}
	if l, ok := c.open[m.Name]; ok {
		if l.address == m.Meta.GRPC {
			l.conn.Connect()
			return l.conn, nil
		}
		l.conn.Close()
		delete(c.open, m.Name)
	}
	conn, err := m.Dial(c.config.Credentials)
	if err != nil {
		return nil, fmt.Errorf("connecting to coordinator %s: %w", m.Name, err)
	}
	conn.Connect()
	c.open[m.Name] = link{m.Meta.GRPC, conn}
	return conn, nil
}

// Ask calls one coordinator after another until one answers. The timeout is short so that a freeze does not
// wait for a lost coordinator. It doubles while all of them exceed it, since they may only be slow.
func (c *Coordinators) Ask(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) error {
	const maxDoublings = 3
	c.mu.Lock()
	slow := c.slow
	c.mu.Unlock()
	next := min(slow+1, maxDoublings)
	err := errNoCoordinator
	for _, m := range c.known() {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err = c.askOne(ctx, m, c.daemon.Timing.Report<<slow, call); answered(err) {
			c.noteRound(m.Name, 0)
			return err
		}
		if status.Code(err) != codes.DeadlineExceeded && m.Status == member.Alive {
			next = 0
		}
	}
	c.noteRound("", next)
	return err
}

func (c *Coordinators) noteRound(answered string, slow int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.first, c.slow = answered, slow
}

func (c *Coordinators) askOne(ctx context.Context, m member.Member, timeout time.Duration, call func(context.Context, migratev1.CoordinatorClient) error) error {
	conn, err := c.connect(m)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return call(ctx, migratev1.NewCoordinatorClient(conn))
}

// answered reports whether err is the leader's answer, and not the lack of one.
func answered(err error) bool {
	switch status.Code(err) {
	case codes.OK, codes.NotFound, codes.FailedPrecondition, codes.PermissionDenied, codes.InvalidArgument:
		return true
	}
	return false
}

func (c *Coordinators) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, l := range c.open {
		errs = append(errs, l.conn.Close())
	}
	c.open = nil
	return errors.Join(errs...)
}
