package uplink

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/certtest"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// TestLostCoordinatorBreaksTheConnection: a connection to a machine that is gone
// without a word breaks within seconds, and not after minutes of TCP's patience.
// To wait for that here would take a machine that can be lost.
func TestLostCoordinatorBreaksTheConnection(t *testing.T) {
	c := newPool(t)
	one := c.known()[0]
	conn, err := c.connect(one)
	if err != nil {
		t.Fatal(err)
	}
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		conn.WaitForStateChange(t.Context(), state)
	}
	// The one by which the coordinator was asked who it is may still be open. It has a deadline instead.
	if timeouts := timeoutsTo(t, one.Meta.GRPC); !slices.ContainsFunc(timeouts, func(ms int) bool { return ms > 0 && ms <= 30_000 }) {
		t.Errorf("what is not acknowledged breaks connections after %d ms (0: TCP's own patience)", timeouts)
	}
}

// TestNoConnectionAfterTheEnd: who reports while an agent stops opens nothing that nobody
// closes.
func TestNoConnectionAfterTheEnd(t *testing.T) {
	c := newPool(t)
	c.close()
	_, err := c.connect(member.Member{Name: "one", Role: trust.RoleCoordinator, Meta: member.Meta{GRPC: "127.0.0.1:1"}})
	if !errors.Is(err, net.ErrClosed) {
		t.Errorf("connecting: %v", err)
	}
}

// timeoutsTo are the TCP_USER_TIMEOUTs of this program's connections to an address.
func timeoutsTo(t *testing.T, address string) (all []int) {
	t.Helper()
	want := netip.MustParseAddrPort(address)
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		fd, err := strconv.Atoi(filepath.Base(e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		peer, err := unix.Getpeername(fd)
		if err != nil {
			continue // no connection
		}
		if in4, ok := peer.(*unix.SockaddrInet4); !ok || netip.AddrPortFrom(netip.AddrFrom4(in4.Addr), uint16(in4.Port)) != want {
			continue
		}
		if ms, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); err == nil {
			all = append(all, ms)
		}
	}
	return all
}

// TestSlowCoordinatorsGetMoreTime: the timeout grows only while all coordinators exceed it.
func TestSlowCoordinatorsGetMoreTime(t *testing.T) {
	c := newPool(t)
	for i, round := range []struct {
		want   time.Duration
		result codes.Code
	}{
		{time.Hour, codes.DeadlineExceeded},
		{2 * time.Hour, codes.DeadlineExceeded},
		{4 * time.Hour, codes.OK},
		{time.Hour, codes.Unavailable},
		{time.Hour, codes.OK},
	} {
		_ = c.Ask(context.Background(), func(ctx context.Context, _ migratev1.CoordinatorClient) error {
			deadline, _ := ctx.Deadline()
			if got := time.Until(deadline).Round(time.Hour); got != round.want {
				t.Errorf("round %d: the timeout is %v, want %v", i, got, round.want)
			}
			return status.Error(round.result, "")
		})
	}
}

// newPool returns a pool that knows one coordinator, and waits an hour for its answers.
func newPool(t *testing.T) *Coordinators {
	t.Helper()
	authority, logger := certtest.New(t), slog.New(slog.DiscardHandler)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	join := func(c member.Config) *member.Group {
		c.Bind, c.Key, c.Credulous, c.Logger = netip.MustParseAddrPort("127.0.0.1:0"), make([]byte, member.KeyBytes), true, logger
		group, err := member.Join(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { group.Close() })
		return group
	}
	one := join(member.Config{Name: "one", Role: trust.RoleCoordinator, Meta: member.Meta{GRPC: listener.Addr().String()}})
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(authority.Credentials(t, trust.RoleCoordinator, "one").Server(trust.AllowRoles(trust.RoleAgent)))))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	c := &Coordinators{
		daemon: daemon.New("host-a", daemon.Timing{Report: time.Hour}, logger), open: make(map[string]link),
		config: Config{Credentials: authority.Credentials(t, trust.RoleAgent, "host-a")},
		group:  join(member.Config{Name: "host-a", Role: trust.RoleAgent, Seeds: []string{one.Address().String()}, Meta: member.Meta{GRPC: "127.0.0.1:1"}}),
	}
	t.Cleanup(func() { c.close() })
	for changed := c.group.Changed(); len(c.known()) == 0; changed = c.group.Changed() {
		<-changed
	}
	return c
}
