package member

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/trust"
)

// Config says who joins and how.
type Config struct {
	Name  string     // of the host
	Role  trust.Role // coordinator or agent
	Bind  netip.AddrPort
	Seeds []string // host:port of other members, of which any will do
	// Known is where members were when this one last ran. They are tried once,
	// and again until they answer: whoever comes back is to find the others
	// at once, and not wait until they happen to tell it of themselves.
	Known []string
	Key   []byte // KeyBytes long
	Meta  Meta
	// Credentials are those by which other members are asked.
	Credentials *trust.Credentials
	// Credulous lets a member without Credentials believe gossip: that is for stand-ins in tests.
	Credulous bool
	// Quiet makes the member probe and relay rarely, so that a test can run many members in one process.
	Quiet bool
	// Logger gets what gossip has to say.
	Logger *slog.Logger

	tune func(*memberlist.Config) // for tests
}

// How often seeds are tried while this member is alone, and later those of
// them that no living member is at. The second heals a cluster that was cut in
// two for so long that each half has given up the other.
const (
	searchAlone = 500 * time.Millisecond
	searchLater = 10 * time.Second
)

// How often all that a member knows is exchanged with another one. What gossip
// has missed, above all those whom a member that came back does not know yet,
// is known after that.
const pushPullInterval = 10 * time.Second

// How long a peer on the same network may take to answer over TCP.
const tcpTimeout = 3 * time.Second

// A Group is the cluster as one member sees it.
type Group struct {
	config Config
	list   *memberlist.Memberlist
	lines  *logline.Writer // what memberlist says
	stop   context.CancelFunc
	search sync.WaitGroup
	claims chan Member // who is to be asked, and where
	alive  *rate.Limiter

	mu       sync.Mutex
	heard    map[string]Member // by node name: what gossip says
	members  map[string]Member // likewise: what they have said themselves; those that are gone stay
	warned   map[string]Member // likewise: what was heard when it was last logged
	rumoured map[string]bool   // likewise: who was let into gossip without having said who it is
	changed  chan struct{}     // closed at the next change, and replaced
	leaving  bool
	full     bool
	fenced   FencedCopies

	certificates map[string]*x509.Certificate // by node name: from the last answer
}

// Join makes this daemon a member. Seeds need not be there yet: they are tried
// in the background until ctx ends or Close is called. A port of zero in
// c.Bind takes a free one.
func Join(ctx context.Context, c Config) (*Group, error) {
	if err := (trust.Identity{Role: c.Role, Name: c.Name}).Validate(); err != nil {
		return nil, err
	}
	if len(c.Key) != KeyBytes {
		return nil, errKey
	}
	if c.Credentials == nil && !c.Credulous {
		return nil, errors.New("TLS credentials are required to verify gossip members")
	}
	if _, err := encode(c, true); err != nil {
		return nil, err
	}
	if !c.Bind.IsValid() || c.Bind.Addr().IsUnspecified() {
		return nil, fmt.Errorf("gossip needs an address that others can reach, not %q", c.Bind)
	}
	c.Logger = logline.Sparing(c.Logger)
	g := &Group{
		config: c, claims: make(chan Member, maxClaims), alive: rate.NewLimiter(maxAlive, maxNodes), changed: make(chan struct{}),
		heard: map[string]Member{}, members: map[string]Member{}, warned: map[string]Member{}, rumoured: map[string]bool{},
		certificates: map[string]*x509.Certificate{},
	}

	conf := memberlist.DefaultLANConfig()
	conf.Name = nodeName(c.Role, c.Name)
	conf.TCPTimeout = tcpTimeout
	conf.PushPullInterval = pushPullInterval
	conf.SecretKey = c.Key
	conf.Delegate = delegate{g}
	conf.Events = events{g}
	conf.Conflict = conflict{g}
	conf.Alive = claims{g}
	// A daemon that comes back at another address is the same daemon.
	conf.DeadNodeReclaimTime = time.Nanosecond
	g.lines = logline.NewWriter(c.Logger)
	conf.Logger = log.New(g.lines, "", 0)
	if c.Quiet {
		conf.GossipNodes, conf.GossipInterval, conf.EnableCompression = 1, 5*time.Second, false
		conf.ProbeInterval, conf.PushPullInterval = time.Minute, time.Minute
	}
	if c.tune != nil {
		c.tune(conf)
	}
	list, err := create(conf, c.Bind)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("joining gossip at %s: %w", c.Bind, err), g.lines.Close())
	}
	g.list = list
	ctx, g.stop = context.WithCancel(ctx)
	g.search.Go(func() { g.searchSeeds(ctx) })
	if c.Credentials != nil {
		g.search.Go(func() { g.confirm(ctx) })
	}
	return g, nil
}

// create hears nobody before this member has entered itself: a word of an earlier life, or a lie, would have it stay dead to itself
// (aliveNode, state.go).
func create(conf *memberlist.Config, at netip.AddrPort) (*memberlist.Memberlist, error) {
	if conf.Transport == nil {
		t, err := newTransport(at, conf.SecretKey, conf.Logger)
		if err != nil {
			return nil, err
		}
		defer t.open()
		conf.Transport, conf.BindPort, conf.AdvertisePort = t, t.GetAutoBindPort(), t.GetAutoBindPort()
	}
	return memberlist.Create(conf)
}

// Address is where this member gossips.
func (g *Group) Address() netip.AddrPort {
	self, _ := g.Member(g.config.Role, g.config.Name) // memberlist's LocalNode is written to while one reads it
	return self.Address
}

// Members returns everybody that has said who it is, this member and those that
// are gone included, sorted by name and role. An agent knows no other agents.
func (g *Group) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return sorted(g.members)
}

// Heard is likewise all that gossip says, which may be a lie.
func (g *Group) Heard() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return sorted(g.heard)
}

func sorted(members map[string]Member) []Member {
	return slices.SortedFunc(maps.Values(members), func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Role, b.Role))
	})
}

// Member returns one of the Members.
func (g *Group) Member(role trust.Role, name string) (Member, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.members[nodeName(role, name)]
	return m, ok
}

// Changed returns a channel that is closed at the next change. Take it before
// looking at Members, and nothing is missed.
func (g *Group) Changed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// SetFull changes what this member tells of its disk. It does not wait for others to hear of it.
func (g *Group) SetFull(full bool) {
	g.mu.Lock()
	g.full = full
	g.mu.Unlock()
	_ = g.list.UpdateNode(time.Nanosecond) // the time-out is that of waiting
}

// SetFencedCopies publishes the migrations whose process this host runs although it was fenced. It does not wait either.
func (g *Group) SetFencedCopies(migrations []string) {
	g.mu.Lock()
	if g.fenced = (FencedCopies{Count: len(migrations)}); len(migrations) > 0 {
		g.fenced.First = slices.Min(migrations)
	}
	g.mu.Unlock()
	_ = g.list.UpdateNode(time.Nanosecond)
}

// Leave tells the others that this member goes, so that they do not take it
// for dead. Close has to follow.
func (g *Group) Leave(ctx context.Context) error {
	g.mu.Lock()
	g.leaving = true
	g.mu.Unlock()
	timeout := tcpTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline)/2, time.Millisecond))
	}
	if err := g.list.UpdateNode(timeout); err != nil {
		return fmt.Errorf("leaving gossip: %w", err)
	}
	if err := g.list.Leave(timeout); err != nil {
		return fmt.Errorf("leaving gossip: %w", err)
	}
	return nil
}

// Close stops gossiping, without a word.
func (g *Group) Close() error {
	g.stop()
	g.search.Wait()
	return errors.Join(g.list.Shutdown(), g.lines.Close())
}

func (g *Group) searchSeeds(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for first := true; ; first = false {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		var wg sync.WaitGroup
		// Who answers first may know as little as this one, or have been lied to.
		seeds := g.missing(first || g.list.NumMembers() == 1)
		for _, seed := range seeds {
			// Why it fails is logged by memberlist.
			wg.Go(func() { _, _ = g.list.Join([]string{seed}) })
		}
		wg.Wait()
		if g.list.NumMembers() > 1 {
			timer.Reset(searchLater)
		} else {
			timer.Reset(searchAlone)
		}
	}
}

// missing are the seeds that no living member is at, and of where members were all, or where none has been since.
func (g *Group) missing(all bool) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	alive := make(map[string]bool)
	for node, m := range g.members {
		alive[m.Address.String()] = alive[m.Address.String()] || m.Status == Alive && g.heard[node].Status == Alive
	}
	seeds := slices.DeleteFunc(slices.Clone(g.config.Seeds), func(seed string) bool { return alive[seed] })
	for _, address := range g.config.Known {
		if _, met := alive[address]; all || !met {
			seeds = append(seeds, address)
		}
	}
	return seeds
}

// put notes what gossip says of a node. memberlist holds a lock meanwhile, so
// nothing in here may call it.
func (g *Group) put(n *memberlist.Node, gone bool) {
	m, leaving, _ := decode(n) // NotifyAlive has
	switch {
	case gone && leaving:
		m.Status = Left
	case gone:
		m.Status = Dead
	}
	g.mu.Lock()
	g.heard[n.Name] = m
	if g.isSelf(m) || g.config.Credentials == nil {
		g.members[n.Name] = m
	}
	g.changeLocked()
	g.mu.Unlock()
	g.claim(m)
}

func (g *Group) isSelf(m Member) bool { return m.Role == g.config.Role && m.Name == g.config.Name }

// knowLocked notes what has been found out about a member.
func (g *Group) knowLocked(m Member) {
	if g.members[m.node()] != m && !g.revokedLocked(m.node()) {
		g.members[m.node()] = m
		g.changeLocked()
	}
}

func (g *Group) changeLocked() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// events is how memberlist tells of changes.
type events struct{ g *Group }

var _ memberlist.EventDelegate = events{}

func (e events) NotifyJoin(n *memberlist.Node)   { e.g.put(n, false) }
func (e events) NotifyUpdate(n *memberlist.Node) { e.g.put(n, false) }
func (e events) NotifyLeave(n *memberlist.Node)  { e.g.put(n, true) }

// conflict is told of two members with one name.
type conflict struct{ g *Group }

var _ memberlist.ConflictDelegate = conflict{}

func (c conflict) NotifyConflict(existing, other *memberlist.Node) {
	c.g.config.Logger.Error("two members have the same name",
		"member", existing.Name, "at", existing.Address(), "and", other.Address())
}

// delegate is how memberlist asks what this member tells of itself. The rest
// of it is for messages of our own, of which there are none.
type delegate struct{ g *Group }

var _ memberlist.Delegate = delegate{}

func (d delegate) NodeMeta(int) []byte {
	d.g.mu.Lock()
	c, leaving := d.g.config, d.g.leaving
	c.Meta.Full, c.Meta.Fenced = d.g.full, d.g.fenced
	d.g.mu.Unlock()
	data, _ := encode(c, leaving) // Join has seen that it fits
	return data
}

func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}
