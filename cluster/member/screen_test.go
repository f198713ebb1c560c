package member

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/pagurus-project/pagurus/cluster/member/membertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/certtest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/trust"
)

func dial(t *testing.T, network string, g *Group) net.Conn {
	t.Helper()
	conn, err := net.Dial(network, g.Address().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Each is refused, and a member that is sent them, or is given them for an answer, goes on.
func TestBreaks(t *testing.T) {
	g := join(t, config("host-a", trust.RoleCoordinator))
	s, err := newScreen(key)
	if err != nil {
		t.Fatal(err)
	}
	datagrams, streams := membertest.Liar{Key: key}.Breaks()
	for what, m := range datagrams {
		if s.packet(m) == nil {
			t.Errorf("a datagram gets through: %s", what)
		}
		if _, err := dial(t, "udp", g).Write(m); err != nil {
			t.Fatal(err)
		}
	}
	for what, m := range streams {
		if _, err := s.stream(bytes.NewReader(m)); err == nil {
			t.Errorf("a stream gets through: %s", what)
		}
		conn := dial(t, "tcp", g)
		if _, err := conn.Write(m); err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, conn)

		l := listen(t)
		go func() {
			if conn, err := l.Accept(); err == nil {
				_, _ = conn.Write(m)
				_, _ = io.Copy(io.Discard, conn)
				conn.Close()
			}
		}()
		if _, err := g.list.Join([]string{l.Addr().String()}); !strings.Contains(fmt.Sprint(err), errShape.Error()) {
			t.Errorf("%s for an answer: %v", what, err)
		}
	}
	if _, err := g.list.Ping("host-a/coordinator", net.UDPAddrFromAddrPort(g.Address())); err != nil { // behind the datagrams
		t.Error(err)
	}
}

// Strangers who begin to send much, and do not go on, are not all waited for, and keep nobody out.
func TestStreamFlood(t *testing.T) {
	c := config("host-a", trust.RoleCoordinator)
	c.tune = func(c *memberlist.Config) { c.TCPTimeout = time.Hour }
	g := join(t, c)
	var all []net.Conn
	for range 3 * maxStreams {
		conn := dial(t, "tcp", g)
		if _, err := conn.Write([]byte{encryptMsg, 0, 0x10, 0, 0}); err != nil {
			t.Fatal(err)
		}
		all = append(all, conn)
	}
	join(t, config("host-b", trust.RoleAgent, g.Address().String()))
	await(t, g, "host-a/coordinator=alive", "host-b/agent=alive")
	for i, conn := range all[:2*maxStreams] {
		_ = conn.SetDeadline(time.Now().Add(testenv.Timeout))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("connection %d is still open", i)
		}
	}
}

// Invented members take only so much memory, and no real one's place.
func TestInventedMembers(t *testing.T) {
	testenv.Long(t)
	ca := certtest.New(t)
	g, _ := daemon(t, ca, trust.Identity{Role: trust.RoleCoordinator, Name: "host-a"})
	conn, liar := dial(t, "udp", g), membertest.Liar{Key: key}
	invented := 0
	invent := func() {
		for range 50 {
			invented++
			_, _ = conn.Write(liar.Elsewhere(trust.Identity{Role: trust.RoleAgent, Name: fmt.Sprint("x", invented)}, netip.MustParseAddrPort("127.0.0.1:1"), "nowhere"))
		}
		_, _ = g.list.Ping("host-a/coordinator", net.UDPAddrFromAddrPort(g.Address())) // few are lost at this pace
	}
	for heard, progress := 0, time.Now(); heard <= maxRumoured; invent() {
		if n := len(g.Heard()); n > heard {
			heard, progress = n, time.Now()
		} else if time.Since(progress) > testenv.Timeout {
			t.Fatalf("%d are heard of", len(g.Heard()))
		}
	}
	for range 10 {
		invent()
	}
	daemon(t, ca, trust.Identity{Role: trust.RoleAgent, Name: "host-b"}, g.Address().String())
	await(t, g, "host-a/coordinator=alive", "host-b/agent=alive")
	if n := g.list.NumMembers(); n > maxRumoured+2 {
		t.Errorf("gossip has %d members", n)
	}
}

func TestWordsOfLifeAreBounded(t *testing.T) {
	g := join(t, config("host-a", trust.RoleCoordinator))
	other, self := Member{Name: "host-b", Role: trust.RoleAgent}, Member{Name: "host-a", Role: trust.RoleCoordinator}
	n := 0
	for ; g.admit(other) == nil && n < 100*maxNodes; n++ {
	}
	if n < maxNodes || n == 100*maxNodes || g.admit(self) != nil {
		t.Errorf("%d are taken, and of its own it says %v", n, g.admit(self))
	}
}

// A fuzzedTransport gives memberlist what a test has, and sends nothing.
type fuzzedTransport struct {
	memberlist.NodeAwareTransport
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (f fuzzedTransport) PacketCh() <-chan *memberlist.Packet { return f.packets }
func (f fuzzedTransport) StreamCh() <-chan net.Conn           { return f.streams }
func (fuzzedTransport) Shutdown() error                       { return nil }

func (fuzzedTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IPv4(127, 0, 0, 1), 1, nil
}

func (fuzzedTransport) WriteToAddress([]byte, memberlist.Address) (time.Time, error) {
	return time.Now(), nil
}

// FuzzGossip: memberlist survives whatever gets through the screen, as a datagram and as a stream.
func FuzzGossip(f *testing.F) {
	liar := membertest.Liar{Key: key}
	s, err := newScreen(key)
	if err != nil {
		f.Fatal(err)
	}
	id := trust.Identity{Role: trust.RoleAgent, Name: "host-b"}
	alive, _ := s.open(liar.Elsewhere(id, netip.MustParseAddrPort("127.0.0.1:1"), "nowhere"), nil)
	dead, _ := s.open(liar.Dead(id), nil)
	f.Add(membertest.Compound(alive, append([]byte{suspectMsg}, dead[1:]...), dead))
	f.Add(membertest.Compressed(alive))
	f.Add(append(membertest.State(1), "\x97\xa1a\xc0\xc0\xa1m\x00\x00\xa6\x01\x05\x02\x00\x00\x00"...))
	f.Add(append(membertest.State(1), bytes.Replace(alive[1:], []byte("Node"), []byte("Name"), 1)...))
	f.Add([]byte("\x00\x82\xa5SeqNo\x01\xaaSourceAddr\xa4\x7f\x00\x00\x01"))
	f.Add([]byte("\x01\x83\xa5SeqNo\x01\xa6Target\xa4\x7f\x00\x00\x01\xa4Port\x01"))
	f.Fuzz(func(t *testing.T, m []byte) {
		_, refused := s.stream(bytes.NewReader(liar.Stream(m)))
		_, _ = s.stream(bytes.NewReader(m))
		if refused != nil && s.packet(liar.Datagram(m)) != nil {
			return
		}
		synctest.Test(t, func(t *testing.T) {
			in := fuzzedTransport{packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
			c := config("host-a", trust.RoleCoordinator)
			c.tune = func(c *memberlist.Config) {
				c.Transport, c.ProbeInterval, c.PushPullInterval, c.GossipInterval = in, 0, 0, 0
			}
			g := join(t, c)
			if refused == nil {
				here, there := net.Pipe()
				in.streams <- there
				_, _ = here.Write(liar.Stream(m))
				_, _ = io.Copy(io.Discard, here)
			}
			if s.packet(liar.Datagram(m)) == nil {
				in.packets <- &memberlist.Packet{Buf: liar.Datagram(m), From: &net.UDPAddr{}}
			}
			synctest.Wait()
			for _, m := range g.Heard() {
				if err := (trust.Identity{Role: m.Role, Name: m.Name}).Validate(); err != nil {
					t.Error(err)
				}
			}
			<-time.After(time.Minute) // for suspicions and answers that do not come
		})
	})
}
