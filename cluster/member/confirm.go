package member

// Whoever has the key can gossip anything about anybody. So gossip only says whom to ask, and where:
//
//  1. What is heard of a member and differs from what is known has the member asked, by TLS, at the address that was heard.
//  2. What it answers is known from then on, and it is alive.
//  3. While gossip and what is known differ, or the member is gone, it is asked each second at both addresses.
//  4. It is gone when gossip says so and it does not answer where it did.

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/pagurus-project/pagurus/cluster/logline"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	doubtEvery = time.Second
	// answerTimeout is for a member whose kernel has accepted the connection, so that a slow host does not count as
	// dead. A lost host fails after tcpTimeout.
	answerTimeout = 10 * time.Second
	// maxQuestions bounds those under way at addresses that only gossip vouches for.
	maxQuestions = 256
	// maxClaims bounds what is heard and not yet looked at. What is dropped is heard again.
	maxClaims      = 1024
	maxAnswerBytes = 2 * memberlist.MetaMaxSize
	// maxRumoured bounds the names that gossip can add in a daemon's life. Beyond them a member is let in when it has answered.
	maxRumoured = 4096
	// maxAlive bounds the words a second that somebody is alive. Each can leave the timer of a suspicion behind, for more than a minute (aliveNode, state.go).
	maxAlive = 500
)

// A question is to one member at one address.
type question struct{ node, address string }

// mayAsk reports whether this member can have another one's own word: agents do not let agents in.
func (g *Group) mayAsk(m Member) bool {
	return g.config.Role == trust.RoleCoordinator || m.Role == trust.RoleCoordinator
}

// claim has a member asked, unless that is what is known of it. It does not block.
func (g *Group) claim(m Member) {
	if known, _ := g.Member(m.Role, m.Name); known == m || g.isSelf(m) || !g.mayAsk(m) {
		return
	}
	select {
	case g.claims <- m:
	default:
	}
}

// doubts are where members are to be asked again.
func (g *Group) doubts() (all []Member) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for node, heard := range g.heard {
		known, ok := g.members[node]
		if !g.mayAsk(heard) || g.isSelf(heard) || known == heard && known.Status == Alive {
			continue
		}
		if ok {
			all = append(all, known)
		}
		if heard.Status == Alive {
			all = append(all, heard)
		}
	}
	return all
}

// confirm asks members until ctx ends.
func (g *Group) confirm(ctx context.Context) {
	var asking sync.WaitGroup
	defer asking.Wait()
	open, done := make(map[question]bool), make(chan question)
	ask := func(m Member) {
		q := question{m.node(), m.Meta.GRPC}
		// A flood of lies does not keep those from being asked who have answered before.
		if known, _ := g.Member(m.Role, m.Name); open[q] || len(open) >= maxQuestions && known.Meta.GRPC != q.address {
			return
		}
		open[q] = true
		asking.Go(func() {
			began := time.Now()
			answer, err := g.ask(ctx, m)
			if ctx.Err() == nil {
				g.learn(q, answer, err)
			}
			if took := time.Since(began); err == nil && took > doubtEvery {
				select { // TLS handshakes in a row would keep a slow host from answering gossip
				case <-time.After(took):
				case <-ctx.Done():
				}
			}
			select {
			case done <- q:
			case <-ctx.Done():
			}
		})
	}
	for tick := time.Tick(doubtEvery); ; {
		select {
		case m := <-g.claims:
			ask(m)
		case <-tick:
			for _, m := range g.doubts() {
				ask(m)
			}
		case q := <-done:
			delete(open, q)
		case <-ctx.Done():
			return
		}
	}
}

// ask returns what a member tells of itself at the address that m has.
func (g *Group) ask(ctx context.Context, m Member) (Member, error) {
	if _, err := netip.ParseAddrPort(m.Meta.GRPC); err != nil {
		return Member{}, err
	}
	config := g.config.Credentials.Client(trust.AllowOnly(trust.Identity{Role: m.Role, Name: m.Name}))
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return (&net.Dialer{Timeout: tcpTimeout}).DialContext(ctx, "tcp", address)
	}
	conn, err := grpc.NewClient("passthrough:///"+m.Meta.GRPC, grpc.WithContextDialer(dial), grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithMaxHeaderListSize(migratev1.MaxAnswerHeaderBytes))
	if err != nil {
		return Member{}, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	var remote peer.Peer
	resp, err := migratev1.NewMemberClient(conn).Introduce(ctx, &migratev1.IntroduceRequest{}, grpc.MaxCallRecvMsgSize(maxAnswerBytes), grpc.Peer(&remote))
	if err != nil {
		return Member{}, err
	}
	g.noteCertificate(m, &remote)
	return introduced(m, resp)
}

// introduced makes a member out of what m has answered.
func introduced(m Member, resp *migratev1.IntroduceResponse) (Member, error) {
	gossip, err := netip.ParseAddrPort(resp.GetGossipAddress())
	if err != nil {
		return Member{}, err
	}
	answer, leaving, err := decode(&memberlist.Node{Name: m.node(), Addr: gossip.Addr().AsSlice(), Port: gossip.Port(), Meta: resp.GetMeta()})
	switch {
	case err != nil:
		return Member{}, err
	case answer.Meta.GRPC != m.Meta.GRPC: // somebody passes the connection on, or it names an address that is not its own
		return Member{}, fmt.Errorf("the member reports a different address: %s", answer.Meta.GRPC)
	case leaving:
		answer.Status = Left
	}
	return answer, nil
}

// learn notes an answer, or that there was none.
func (g *Group) learn(q question, answer Member, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	heard, rumoured := g.heard[q.node]
	known, ok := g.members[q.node]
	switch {
	case err == nil:
		g.knowLocked(answer)
		if rumoured && answer.Status == Alive && answer != heard && ok && answer == known {
			g.warnLocked(heard, "gossip disagrees with a member's own status", "status", heard.Status, "full", heard.Meta.Full)
		}
	case ok && q.address == known.Meta.GRPC && rumoured && heard.Status != Alive && known.Status == Alive:
		known.Status = heard.Status
		g.knowLocked(known)
	case !ok && q.address == heard.Meta.GRPC:
		g.warnLocked(heard, "ignoring a member until its identity is verified", logline.KeyError, fmt.Sprintf("%.500s", err))
	}
}

// warnLocked logs once for each thing that is heard.
func (g *Group) warnLocked(heard Member, message string, args ...any) {
	if node := heard.node(); g.warned[node] != heard {
		g.warned[node] = heard
		g.config.Logger.Warn(message, append(args, "member", node, logline.KeyAddress, heard.Meta.GRPC)...)
	}
}

// Register has a server tell who this member is. It is that at Meta.GRPC, and lets coordinators in; a coordinator's agents, too.
func (g *Group) Register(s grpc.ServiceRegistrar) {
	migratev1.RegisterMemberServer(s, introduction{g: g})
}

type introduction struct {
	migratev1.UnimplementedMemberServer
	g *Group
}

var _ migratev1.MemberServer = introduction{}

func (i introduction) Introduce(context.Context, *migratev1.IntroduceRequest) (*migratev1.IntroduceResponse, error) {
	return &migratev1.IntroduceResponse{Meta: delegate{i.g}.NodeMeta(0), GossipAddress: i.g.Address().String()}, nil
}

// claims is how memberlist tells of each word that somebody is alive, also of one that it goes on to ignore: a lie with a high
// incarnation would hide the truth for ever.
type claims struct{ g *Group }

var _ memberlist.AliveDelegate = claims{}

func (c claims) NotifyAlive(n *memberlist.Node) error {
	m, _, err := decode(n)
	if err != nil {
		return err
	}
	c.g.claim(m)
	return c.g.admit(m)
}

var (
	errCrowd = fmt.Errorf("the limit of %d unverified members is reached", maxRumoured)
	errBusy  = fmt.Errorf("more than %d announcements per second", maxAlive)
)

// admit says whether gossip may keep a member in mind.
func (g *Group) admit(m Member) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch _, known := g.members[m.node()]; {
	case g.isSelf(m):
		return nil
	case !g.alive.Allow():
		return errBusy
	case known || g.rumoured[m.node()]:
		return nil
	}
	if len(g.rumoured) == maxRumoured {
		return errCrowd
	}
	g.rumoured[m.node()] = true
	return nil
}
