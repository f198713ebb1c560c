package member

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/pagurus-project/pagurus/trust"
)

// A Member is one daemon of the cluster.
type Member struct {
	Name    string // of its host
	Role    trust.Role
	Status  Status
	Address netip.AddrPort // of its gossip
	Meta    Meta
}

func (m Member) node() string { return nodeName(m.Role, m.Name) }

// Status is whether a member is there.
type Status string

// The statuses. A suspect still counts as alive: it has not been given up yet.
const (
	Alive Status = "alive"
	Dead  Status = "dead" // does not answer
	Left  Status = "left" // said that it goes
)

// Meta is what a member tells of itself. Addresses are host:port.
type Meta struct {
	GRPC    string
	HTTP    string // coordinators only
	Raft    string // coordinators only
	Version string
	Full    bool         // coordinators only: its disk is
	Events  int          // coordinators only: the generation of log entries that it can apply
	Fenced  FencedCopies // agents only
}

// FencedCopies describes the migrated processes that a host still runs although it was fenced.
type FencedCopies struct {
	Count int    `json:"n"`
	First string `json:"m"` // the oldest migration; gossip has no room for a list
}

// wire is Meta as it travels, with short names: memberlist allows 512 bytes.
type wire struct {
	Name    string       `json:"n"`
	Role    trust.Role   `json:"r"`
	GRPC    string       `json:"g,omitempty"`
	HTTP    string       `json:"h,omitempty"`
	Raft    string       `json:"f,omitempty"`
	Version string       `json:"v,omitempty"`
	Full    bool         `json:"d,omitempty"`
	Events  int          `json:"e,omitempty"`
	Fenced  FencedCopies `json:"c,omitzero"`
	Leaving bool         `json:"l,omitempty"`
}

func encode(c Config, leaving bool) ([]byte, error) {
	data, err := json.Marshal(wire{
		Name: c.Name, Role: c.Role, GRPC: c.Meta.GRPC, HTTP: c.Meta.HTTP, Raft: c.Meta.Raft, Events: c.Meta.Events,
		Version: c.Meta.Version, Full: c.Meta.Full, Fenced: c.Meta.Fenced, Leaving: leaving,
	})
	if err != nil {
		return nil, err
	}
	if len(data) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf("member metadata is too large: %d bytes (maximum %d)", len(data), memberlist.MetaMaxSize)
	}
	return data, nil
}

// nodeName tells the two members of a host apart.
func nodeName(role trust.Role, name string) string { return name + "/" + string(role) }

// decode makes a member out of what gossip says.
func decode(n *memberlist.Node) (m Member, leaving bool, err error) {
	if len(n.Meta) > memberlist.MetaMaxSize {
		return m, false, fmt.Errorf("metadata of member %.100q is too large: %d bytes", n.Name, len(n.Meta))
	}
	var w wire
	if err := json.Unmarshal(n.Meta, &w); err != nil {
		return m, false, fmt.Errorf("decoding metadata of member %q: %w", n.Name, err)
	}
	if err := (trust.Identity{Role: w.Role, Name: w.Name}).Validate(); err != nil {
		return m, false, fmt.Errorf("member %q: %w", n.Name, err)
	}
	if n.Name != nodeName(w.Role, w.Name) {
		return m, false, fmt.Errorf("member %q has metadata for %s", n.Name, nodeName(w.Role, w.Name))
	}
	ip, ok := netip.AddrFromSlice(n.Addr)
	if !ok {
		return m, false, fmt.Errorf("member %q: invalid address %v", n.Name, n.Addr)
	}
	return Member{
		Name: w.Name, Role: w.Role, Status: Alive,
		Address: netip.AddrPortFrom(ip.Unmap(), n.Port),
		Meta:    Meta{GRPC: w.GRPC, HTTP: w.HTTP, Raft: w.Raft, Version: w.Version, Full: w.Full, Events: w.Events, Fenced: w.Fenced},
	}, w.Leaving, nil
}

// KeyBytes is the length of the key that encrypts gossip.
const KeyBytes = trust.GossipKeyBytes

var errKey = errors.New("the gossip key must be 32 bytes long")

// Dial returns a lasting gRPC connection to the member, which must prove its identity.
func (m Member) Dial(own *trust.Credentials, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+m.Meta.GRPC, append(options,
		grpc.WithNoProxy(), // cluster traffic ignores HTTPS_PROXY
		grpc.WithTransportCredentials(credentials.NewTLS(own.Client(trust.AllowOnly(trust.Identity{Role: m.Role, Name: m.Name})))),
		// A freeze may be waiting, so a daemon that is back must be noticed within a second.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 5 * time.Second,
		}),
		// Break the connection if data stays unacknowledged. Otherwise a call after an outage would wait minutes
		// for TCP's next retransmission. The ping interval is no shorter than servers allow by default.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 6 * time.Minute, Timeout: 10 * time.Second}),
		grpc.WithIdleTimeout(0), // the first call in a freeze must not have to connect
	)...)
}
