package coordinator

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// conns keeps a gRPC connection to each daemon that was ever needed. The daemon
// has said where it is (package member), its certificate proves that it is the one.
type conns struct {
	credentials *trust.Credentials
	group       *member.Group
	began       time.Time
	rejoining   func() map[string]member.Status // see Server.rejoining

	mu   sync.Mutex
	open map[trust.Identity]dialled // nil once they are closed
}

var _ scheduler.Agents = (*conns)(nil)

type dialled struct {
	address string
	conn    *grpc.ClientConn
}

func newConns(c *trust.Credentials, g *member.Group) *conns {
	return &conns{credentials: c, group: g, began: time.Now(), rejoining: func() map[string]member.Status { return nil }, open: map[trust.Identity]dialled{}}
}

// introduction is how long after its start a server may have heard too little to
// know who there is. It can be the leader by then, and whom it does not know is
// not one who does not exist.
const introduction = 5 * time.Second

func (c *conns) introduced() bool { return time.Since(c.began) >= introduction }

// Agent returns a client of a host's agent, which may be down.
func (c *conns) Agent(host string) (migratev1.AgentClient, error) {
	conn, err := c.to(trust.Identity{Role: trust.RoleAgent, Name: host})
	if err != nil {
		return nil, err
	}
	return migratev1.NewAgentClient(conn), nil
}

// Network returns a client of the path probes of a host's agent.
func (c *conns) Network(host string) (migratev1.NetworkClient, error) {
	conn, err := c.to(trust.Identity{Role: trust.RoleAgent, Name: host})
	if err != nil {
		return nil, err
	}
	return migratev1.NewNetworkClient(conn), nil
}

// Storage returns a client of the storage plans of a host's agent.
func (c *conns) Storage(host string) (migratev1.StorageClient, error) {
	conn, err := c.to(trust.Identity{Role: trust.RoleAgent, Name: host})
	if err != nil {
		return nil, err
	}
	return migratev1.NewStorageClient(conn), nil
}

// Coordinator returns a client of another coordinator.
func (c *conns) Coordinator(name string) (migratev1.CoordinatorClient, error) {
	conn, err := c.to(trust.Identity{Role: trust.RoleCoordinator, Name: name})
	if err != nil {
		return nil, err
	}
	return migratev1.NewCoordinatorClient(conn), nil
}

// to returns the connection to a daemon. One that gossip calls dead is tried
// all the same: it may only not gossip.
func (c *conns) to(id trust.Identity) (*grpc.ClientConn, error) {
	m, ok := c.group.Member(id.Role, id.Name)
	if !ok || m.Meta.GRPC == "" {
		if !c.introduced() || id.Role == trust.RoleAgent && c.rejoining()[id.Name] != "" {
			return nil, status.Errorf(codes.Unavailable, "%s has not been discovered yet", id.Name)
		}
		return nil, fmt.Errorf("%s: %w", id, scheduler.ErrNoSuchHost)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		return nil, fmt.Errorf("connecting to %s: %w", id, net.ErrClosed)
	}
	if d, ok := c.open[id]; ok {
		if d.address == m.Meta.GRPC {
			return d.conn, nil
		}
		d.conn.Close()
		delete(c.open, id)
	}
	conn, err := m.Dial(c.credentials, grpc.WithMaxHeaderListSize(migratev1.MaxAnswerHeaderBytes),
		// Inventories pass through here.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(migratev1.MaxMessageBytes), grpc.ForceCodecV2(migratev1.Counting(migratev1.MaxAnswerParts))))
	if err != nil {
		return nil, fmt.Errorf("connecting to %s: %w", id, err)
	}
	c.open[id] = dialled{m.Meta.GRPC, conn}
	return conn, nil
}

func (c *conns) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, d := range c.open {
		errs = append(errs, d.conn.Close())
	}
	c.open = nil
	return errors.Join(errs...)
}
