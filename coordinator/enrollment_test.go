package coordinator_test

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A newHost is a machine that runs the join protocol.
type newHost struct {
	t            *testing.T
	name, server string
	keys         map[trust.Role]crypto.Signer
	keyPEM, ca   []byte
}

func prepareHost(t *testing.T, name, server string) *newHost {
	key, keyPEM, err := trust.NewKey()
	must(t, err)
	return &newHost{
		t: t, name: name, server: server, keyPEM: keyPEM,
		keys: map[trust.Role]crypto.Signer{trust.RoleAgent: key, trust.RoleOperator: key, trust.RoleCoordinator: key},
	}
}

func (h *newHost) join(secret string) (join.Response, error) {
	token, err := join.ParseToken([]byte(secret))
	if err != nil {
		return join.Response{}, err
	}
	client, err := join.Dial(h.t.Context(), h.server, token, testenv.Timeout)
	if err != nil {
		return join.Response{}, err
	}
	h.ca = client.CA
	return client.Enroll(h.t.Context(), h.name, client.Local, h.keys)
}

func (h *newHost) tls(cert []byte) *tls.Config {
	pair, err := tls.X509KeyPair(cert, h.keyPEM)
	must(h.t, err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool(), ServerName: trust.CoordinatorName}
	config.RootCAs.AppendCertsFromPEM(h.ca)
	return config
}

func joinToken(t *testing.T, c *clustertest.Cluster, role trust.Role, lifetime time.Duration) api.IssuedJoinToken {
	t.Helper()
	token, err := c.Operator().CreateJoinToken(t.Context(), api.JoinTokenRequest{Role: role, Lifetime: cmp.Or(lifetime, time.Hour)})
	must(t, err)
	return token
}

func TestJoinTokens(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	server, token, revoked := c.TokenAddress("one"), joinToken(t, c, "", 0).Secret, joinToken(t, c, "", 0)
	must(t, second(c.Operator().RevokeJoinToken(t.Context(), revoked.ID)))
	for _, tt := range []struct{ name, token, want string }{
		{"new", joinToken(t, c, "", time.Nanosecond).Secret, "expired at"},
		{"new", revoked.Secret, "unknown"},
		{"new", strings.Replace(token, "agent", "coordinator", 1), "unknown"},
		{"new", join.NewToken(trust.RoleAgent, join.Hash(nil)).Text(), "another cluster"},
		{"HOST-A", token, "already has a host named host-a"},
		{"one", token, "already has a host named one"},
		{"any", token, "reserved"},
		{"a/b", token, "invalid name"},
	} {
		if _, err := prepareHost(t, tt.name, server).join(tt.token); !errors.Is(err, join.ErrRefused) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}

	// The refusals left the token unused. Exactly one host gets it, and may repeat its request.
	var joined atomic.Int32
	var hosts sync.WaitGroup
	for i := range 6 {
		h := prepareHost(t, fmt.Sprint("new-", i/2), server)
		hosts.Go(func() {
			if _, err := h.join(token); err != nil {
				if !strings.Contains(err.Error(), "already used") {
					t.Error(err)
				}
				return
			}
			joined.Add(1)
			if resp, err := h.join(token); err != nil || len(resp.Certificates) != 1 {
				t.Errorf("repeating: %d certificates, %v", len(resp.Certificates), err)
			}
		})
	}
	if hosts.Wait(); joined.Load() != 1 {
		t.Errorf("%d hosts joined with one token", joined.Load())
	}
	if snapshot, err := c.Operator().Snapshot(t.Context()); err != nil || bytes.Contains(snapshot, []byte(token[len(token)-20:])) {
		t.Errorf("the snapshot must not contain the secret: %v", err)
	}
}

func TestRenewalAndRevocation(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), clustertest.Start(t, 1)
	h, token := prepareHost(t, "new", c.TokenAddress("one")), joinToken(t, c, trust.RoleOperator, 0).Secret
	resp, err := h.join(token)
	must(t, err)
	other, err := prepareHost(t, "other", h.server).join(joinToken(t, c, "", 0).Secret)
	must(t, err)
	conn, err := grpc.NewClient(fmt.Sprint("passthrough:///127.0.0.1:", c.Config("one").GRPCPort),
		grpc.WithTransportCredentials(credentials.NewTLS(h.tls(resp.Certificates[trust.RoleAgent]))))
	must(t, err)
	defer conn.Close()
	agent := migratev1.NewEnrollmentClient(conn)
	offline, err := os.ReadFile(c.CA.Files(t, trust.RoleOperator, "new").Cert)
	must(t, err)
	for what, err := range map[string]error{
		"renews another host's certificate": second(agent.Renew(ctx, &migratev1.RenewRequest{Certificate: other.Certificates[trust.RoleAgent]})),
		"renews an offline certificate":     second(agent.Renew(ctx, &migratev1.RenewRequest{Certificate: offline})),
		"asks for a signature":              second(agent.Sign(ctx, &migratev1.SignRequest{})),
	} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("an agent %s: %v", what, err)
		}
	}
	renewed, err := agent.Renew(ctx, &migratev1.RenewRequest{Certificate: resp.Certificates[trust.RoleOperator]})
	must(t, err)
	accepted := func(cert []byte) bool {
		client, err := api.NewClient(api.Config{Servers: []string{fmt.Sprint("127.0.0.1:", c.Config("one").HTTPPort)}, TLS: h.tls(cert), Patience: 1})
		must(t, err)
		defer client.Close()
		return second(client.Status(ctx)) == nil
	}
	c.Eventually("the renewed certificate works", func() bool { return accepted(renewed.GetCertificate()) })
	namesake := c.Client(trust.RoleOperator, "new")
	before, err := namesake.Snapshot(ctx)
	must(t, err)

	must(t, second(namesake.RemoveHost(ctx, "NEW", false)), second(namesake.RemoveHost(ctx, "new", false)))
	c.Eventually("the open connection is closed", func() bool { return second(agent.Sync(ctx, &migratev1.SyncRequest{})) != nil })
	if _, err := h.join(token); !errors.Is(err, join.ErrRefused) {
		t.Errorf("a removed host repeats its join: %v", err)
	}
	again, err := h.join(joinToken(t, c, "", 0).Secret)
	must(t, err, second(namesake.RestoreSnapshot(ctx, before)))
	c.Eventually("the name can be reused", func() bool { return accepted(again.Certificates[trust.RoleAgent]) })
	restarted := c.CA.Credentials(t, trust.RoleCoordinator, "one")
	must(t, restarted.KeepRevocations(filepath.Join(c.Config("one").DataDir, "revoked-hosts")))
	for i, cert := range [][]byte{resp.Certificates[trust.RoleAgent], resp.Certificates[trust.RoleOperator], renewed.GetCertificate()} {
		if accepted(cert) || !errors.Is(second(restarted.Verify(cert)), trust.ErrRevoked) {
			t.Errorf("revoked certificate %d is accepted", i)
		}
	}
	if _, err := namesake.RemoveHost(ctx, "one", true); code(err) != api.CodeNoMajority {
		t.Errorf("removing the only coordinator: %v", err)
	}
}

func TestEnrollmentWithThreeCoordinators(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	ctx, c := t.Context(), clustertest.Start(t, 3)
	token := joinToken(t, c, "", 0).Secret
	c.Stop("one")
	if _, err := c.Operator().CreateJoinToken(ctx, api.JoinTokenRequest{}); code(err) != api.CodeNoIssuer {
		t.Errorf("without the issuer: %v", err)
	}
	must(t, second(c.Operator().RemoveHost(ctx, "host-b", false)))
	leader, follower := c.Leader(), c.Follower()
	c.Boot("one")
	must(t, second(prepareHost(t, "new", c.TokenAddress(follower)).join(token)))
	if _, err := c.Operator().RemoveHost(ctx, "one", false); code(err) != api.CodeHostInUse {
		t.Errorf("removing the issuer: %v", err)
	}
	c.Eventually("the leader is removed", func() bool { return second(c.Operator().RemoveHost(ctx, leader, false)) == nil })
	for _, name := range []string{"one", follower} {
		c.AwaitStatus(name, func(s api.Status) bool { return len(s.Servers) == 2 && len(s.Hosts) == 1 && s.Leader != "" })
	}
}

func TestHealth(t *testing.T) {
	t.Parallel()
	for expect, want := range map[int]int{1: http.StatusOK, 3: http.StatusServiceUnavailable} {
		c := clustertest.New(t)
		c.AddCoordinators(expect, "one", "two")
		if c.Boot("one"); expect == 1 {
			c.Leader()
		}
		resp, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: c.BearerTLS()}}).Get("https://" + c.TokenAddress("one") + "/healthz")
		must(t, err)
		resp.Body.Close()
		if certified, _ := get(t, c, "one", "eve", "/healthz"); certified != want || resp.StatusCode != want {
			t.Errorf("1 of %d coordinators: status %d and %d, want %d", expect, certified, resp.StatusCode, want)
		}
	}
}
