package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// TestHostileAgent has the key of host-c's agent, and knows all about a migration between the other two but its token. It tries each
// door, before the destination has its page stream and when it is prepared. The migration does not notice.
func TestHostileAgent(t *testing.T) {
	testenv.Long(t)
	for _, point := range []string{"reserving", "promising"} {
		t.Run(point, func(t *testing.T) {
			held := map[string]string{"reserving": "host-b", "promising": "host-a"}[point]
			f := newFault(t, held, point)
			f.begin()
			f.await("the migration to be held", f.isHeld)
			h := newHostile(f)
			for _, name := range []string{"host-a", "host-b", "host-c"} {
				h.reports(name)
				h.hoards(name)
				h.requests(name)
				h.mustBeTurnedAway(name, 7411, nil) // raft
				if name != held {
					h.orders(name)
					h.sendsPages(name)
				}
			}
			f.letGo()
			f.judge([]migrate.State{migrate.StateDone})
			f.end()
		})
	}
}

type hostile struct {
	*fault
	tls *tls.Config
}

func newHostile(f *fault) hostile {
	dir := filepath.Dir(host(f.t, "host-c").Daemon("agent").Log())
	stolen, err := trust.Load(trust.Files{CA: filepath.Join(dir, "../ca.pem"), Cert: filepath.Join(dir, "agent.pem"), Key: filepath.Join(dir, "agent.key")})
	if err != nil {
		f.t.Fatal(err)
	}
	return hostile{f, stolen.Client(func(trust.Identity) error { return nil })}
}

func (h hostile) dial(ctx context.Context, address string) (conn net.Conn, err error) {
	err = within(h.t, "host-c", func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err
	})
	return conn, err
}

func (h hostile) address(name string, port int) string {
	return fmt.Sprint(host(h.t, name).Address(), ":", port)
}

func (h hostile) grpc(name string, port int) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+h.address(name, port), grpc.WithContextDialer(h.dial), grpc.WithTransportCredentials(credentials.NewTLS(h.tls)))
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { conn.Close() })
	return conn
}

// reports lies to a coordinator, in its own name and in others'.
func (h hostile) reports(name string) {
	client := migratev1.NewCoordinatorClient(h.grpc(name, 7412))
	for _, as := range []string{"host-a", "host-b", "host-c"} {
		for _, lie := range []*migratev1.ReportRequest{
			{Event: &migratev1.ReportRequest_Ended{Ended: &migratev1.Ended{Reason: "it is all over"}}},
			{Event: &migratev1.ReportRequest_Prepared{Prepared: &migratev1.Prepared{}}},
			{Event: &migratev1.ReportRequest_Promised{Promised: &migratev1.Promised{}}},
		} {
			lie.Host, lie.Ref = as, &migratev1.Ref{Migration: h.id, Epoch: 1}
			h.await("an answer to a report", func() bool {
				_, err := client.Report(h.ctx, lie)
				if code := status.Code(err); code != codes.PermissionDenied && code != codes.Unavailable {
					h.t.Errorf("%s answers %v with %v", name, lie, err)
				}
				return status.Code(err) != codes.Unavailable // an election
			})
		}
	}
}

// hoards begins calls and says nothing in them, until it may have no more.
func (h hostile) hoards(name string) {
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	var err error
	for range 4 {
		conn := h.grpc(name, 7412)
		for range 50 { // one connection does not take many more
			if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, migratev1.Coordinator_Report_FullMethodName); err != nil {
				h.t.Fatal(err)
			}
		}
		_, err = migratev1.NewCoordinatorClient(conn).Report(ctx, &migratev1.ReportRequest{}) // is answered when those have been counted
	}
	if status.Code(err) != codes.ResourceExhausted {
		h.t.Errorf("%s answers one more with %v", name, err)
	}
}

// requests asks a coordinator for what operators may.
func (h hostile) requests(name string) {
	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig: h.tls, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return h.dial(ctx, address) },
	}}
	defer client.CloseIdleConnections()
	for _, r := range []struct{ method, path, body string }{
		{"POST", "/v1/migrations", fmt.Sprintf(`{"pid":%d,"from":"host-a","to":"host-c"}`, h.process.PID)},
		{"POST", "/v1/migrations/" + h.id + "/cancel", ""},
		{"POST", "/v1/migrations/" + h.id + "/fence", `{"host":"host-b"}`},
		{"DELETE", "/v1/addresses/" + alongFault.Addr().String(), ""},
		{"DELETE", "/v1/servers/host-a", ""},
		{"GET", "/v1/snapshot", ""},
		{"GET", "/v1/processes?host=host-a", ""},
		{"POST", "/v1/talk?host=host-a", ""},
	} {
		req, err := http.NewRequestWithContext(h.ctx, r.method, "https://"+h.address(name, 7413)+r.path, strings.NewReader(r.body))
		if err != nil {
			h.t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		resp, err := client.Do(req)
		if err != nil {
			h.t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusForbidden {
			h.t.Errorf("%s answers %s %s with %s", name, r.method, r.path, resp.Status)
		}
	}
}

// orders plays a coordinator.
func (h hostile) orders(name string) {
	order := &migratev1.DecideRequest{Ref: &migratev1.Ref{Migration: h.id, Epoch: 1 << 40}, Decision: migratev1.Decision_DECISION_ABORT}
	if _, err := migratev1.NewAgentClient(h.grpc(name, 7421)).Decide(h.ctx, order); status.Code(err) != codes.Unavailable {
		h.t.Errorf("%s answers an order with %v", name, err)
	}
}

// sendsPages plays the source, and one whose connection was broken.
func (h hostile) sendsPages(name string) {
	for epoch := range uint64(20) {
		h.mustBeTurnedAway(name, 7422, &wire.Hello{Migration: h.id, Epoch: epoch, Token: make([]byte, 32), Key: []byte("key")})
	}
}

func (h hostile) mustBeTurnedAway(name string, port int, hello *wire.Hello) {
	raw, err := h.dial(h.ctx, h.address(name, port))
	if err != nil {
		h.t.Fatal(err)
	}
	conn := tls.Client(raw, h.tls)
	defer conn.Close()
	if hello != nil {
		_ = wire.WriteHello(conn, *hello) // it may have hung up by then
	}
	waited := time.AfterFunc(30*time.Second, func() { raw.Close() })
	if said, _ := io.ReadAll(conn); len(said) > 0 || !waited.Stop() {
		h.t.Errorf("port %d of %s lets it in, and says %q", port, name, said)
	}
}
