package coordinator_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// through is a client of an operator, whose requests all have one key, if that is given. An answer is lost if answered, which may be nil, fails.
func through(t *testing.T, c *clustertest.Cluster, operator, key string, answered func(*http.Response) error) *api.Client {
	t.Helper()
	proxy := &httputil.ReverseProxy{
		Transport: &http.Transport{
			TLSClientConfig: c.CA.Credentials(t, trust.RoleOperator, operator).Client(trust.AllowRoles(trust.RoleCoordinator)), DisableKeepAlives: true,
		},
		Rewrite: func(r *httputil.ProxyRequest) {
			if r.SetURL(&url.URL{Scheme: "https", Host: fmt.Sprint("127.0.0.1:", c.Config("one").HTTPPort)}); key != "" {
				r.Out.Header.Set("Idempotency-Key", key)
			}
		},
		ModifyResponse: answered,
		ErrorHandler:   func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	must(t, err)
	server := &http.Server{Handler: proxy}
	go func() { _ = server.Serve(l) }() // until Close
	client, err := api.NewClient(api.Config{Socket: l.Addr().String(), Patience: clustertest.Patience})
	must(t, err)
	t.Cleanup(func() { client.Close(); server.Close() })
	return client
}

// Each request is carried out, and then its answer is lost with all that the servers have in memory. The client does not notice.
func TestLostAnswers(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := withHosts(t, 3, []int{7, 8})
	ctx, direct := t.Context(), c.Operator()
	var answers atomic.Int32
	client := through(t, c, "anna", "", func(r *http.Response) error {
		if r.StatusCode >= 300 || answers.Add(1)%2 == 0 {
			return nil
		}
		running := c.Running()
		for _, name := range running {
			c.Kill(name)
		}
		for _, name := range running {
			c.Boot(name)
		}
		return context.Canceled
	})
	expect := func(what string, holds bool, answer any, err error) {
		t.Helper()
		if n := answers.Swap(0); err != nil || !holds || n != 2 {
			t.Errorf("%s was carried out %d times, and answered with %+v, %v", what, n, answer, err)
		}
	}

	must(t, second(direct.Drain(ctx, "host-a", api.DrainRequest{})))
	awaitDrain(t, c, direct, "it ends", ended)
	drain, err := client.Undrain(ctx, "host-a")
	expect("undrain", drain.State == migrate.DrainUndone && drain.Count(migrate.TreeMoved) == 2, drain, err)

	must(t, direct.SetPolicy(ctx, migrate.Policy{Name: "later", Hours: later()}))
	moved, err := client.Move(ctx, api.MoveRequest{PID: 7, From: "host-b", To: "host-a"})
	expect("a move", moved.State == migrate.StatePending, moved, err)
	cancelled, err := client.Cancel(ctx, moved.ID)
	expect("its cancelling", cancelled.State == migrate.StateAborted, cancelled, err)
	policy, err := client.RemovePolicy(ctx, "later")
	expect("removing a policy", policy.Name == "later", policy, err)

	must(t, second(direct.SetHook(ctx, migrate.Hook{Name: "h", Points: migrate.Points[:1], URL: "http://127.0.0.1:1/", Secret: secret})))
	hook, err := client.RemoveHook(ctx, "h")
	expect("removing a hook", hook.URL != "" && hook.Secret == "", hook, err)

	issued, err := client.IssueToken(ctx, "t", api.TokenRequest{Role: trust.RoleViewer})
	expect("issuing a token", second(c.Bearer(issued.Secret, "one").Hosts(ctx)) == nil, issued.Token, err)
	token, err := client.RevokeToken(ctx, "t")
	expect("revoking it", token.Role == trust.RoleViewer, token, err)

	address, err := client.AddAddress(ctx, api.AddressRequest{Address: "10.0.0.100/24", Host: "host-a"})
	expect("adding an address", address.Host == "host-a", address, err)
	address, err = client.RemoveAddress(ctx, "10.0.0.100")
	expect("removing it", address.Host == "host-a" && !address.Leaving, address, err)

	c.Kill("three")
	c.AwaitStatus(c.Leader(), func(s api.Status) bool { return s.Servers[0].Status == "alive" && s.Servers[2].Status == "alive" })
	servers, err := client.RemoveServer(ctx, "three")
	expect("removing a server", len(servers.Servers) == 2, servers, err)

	// Another request is no repetition.
	for what, err := range map[string]error{
		"policy": second(direct.RemovePolicy(ctx, "later")), "hook": second(direct.RemoveHook(ctx, "h")), "token": second(direct.RevokeToken(ctx, "t")),
		"address": second(direct.RemoveAddress(ctx, "10.0.0.100")), "server": second(direct.RemoveServer(ctx, "three")),
	} {
		if code(err) != api.CodeNotFound {
			t.Errorf("removing the %s once more: %v", what, err)
		}
	}
}

// An answer is given again to who has had it, for the same thing, and only the last 256 are.
func TestReceipts(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	ctx, direct := t.Context(), c.Operator()
	anna, otto := through(t, c, "anna", "k", nil), through(t, c, "otto", "k", nil)
	must(t, direct.SetPolicy(ctx, migrate.Policy{Name: "p"}), second(anna.RemovePolicy(ctx, "p")))
	for what, err := range map[string]error{
		"somebody else": second(otto.RemovePolicy(ctx, "p")), "another name": second(anna.RemovePolicy(ctx, "q")), "another kind": second(anna.RemoveHook(ctx, "p")),
	} {
		if code(err) != api.CodeNotFound {
			t.Errorf("the same key and %s: %v", what, err)
		}
	}
	// What has been made since is not what he has asked to remove.
	for range 2 {
		must(t, second(direct.Drain(ctx, "host-a", api.DrainRequest{MarkOnly: true})), second(anna.Undrain(ctx, "host-a")),
			second(direct.AddAddress(ctx, api.AddressRequest{Address: "10.0.0.100/24", Host: "host-a"})), second(anna.RemoveAddress(ctx, "10.0.0.100")))
	}
	must(t, direct.SetPolicy(ctx, migrate.Policy{Name: "p", Never: true}), second(anna.RemovePolicy(ctx, "p")))
	must(t, second(direct.DrainOf(ctx, "host-a")), second(direct.RemoveAddress(ctx, "10.0.0.100")), second(direct.RemovePolicy(ctx, "p")))

	for range 256 {
		must(t, direct.SetPolicy(ctx, migrate.Policy{Name: "q"}), second(direct.RemovePolicy(ctx, "q")))
	}
	if _, err := anna.RemovePolicy(ctx, "p"); code(err) != api.CodeNotFound {
		t.Errorf("after 256 others: %v", err)
	}
}
