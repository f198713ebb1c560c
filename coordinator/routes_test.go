package coordinator_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var (
	routedAddress = api.AddressRequest{Address: "10.99.0.1/32", Host: "host-a"}
	routedMove    = api.MoveRequest{PID: 7, To: "host-b", Options: migrate.Options{WithAddresses: []netip.Addr{netip.MustParseAddr("10.99.0.1")}}}
)

// A fakeRouter is an address webhook for one address. A call takes effect even if it then fails or hangs.
type fakeRouter struct {
	mu      sync.Mutex
	host    string
	failing []string      // "POINT HOST"
	hold    chan struct{} // if set, assignments to host-b wait for it
}

func newFakeRouter(t *testing.T, client *api.Client, networks ...netip.Prefix) *fakeRouter {
	r := new(fakeRouter)
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	must(t, second(client.SetHook(t.Context(), migrate.Hook{
		Name: "route", URL: server.URL, Secret: secret, Timeout: 2 * time.Minute, Networks: networks,
		Points: []migrate.Point{migrate.AddressCheck, migrate.AddressAssign, migrate.AddressRelease},
	})))
	return r
}

func (r *fakeRouter) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	var call migrate.AddressCall
	err := json.NewDecoder(req.Body).Decode(&call)
	r.mu.Lock()
	switch call.Point {
	case migrate.AddressAssign:
		r.host = call.Host
	case migrate.AddressRelease:
		r.host = ""
	}
	fails, hold := slices.Contains(r.failing, string(call.Point)+" "+call.Host), r.hold
	r.mu.Unlock()
	if hold != nil && call.Point == migrate.AddressAssign && call.Host == "host-b" {
		<-hold
	}
	if fails || err != nil {
		w.WriteHeader(http.StatusBadGateway)
	}
}

func (r *fakeRouter) fail(calls ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failing = calls
}

func (r *fakeRouter) hang() (release func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hold = make(chan struct{})
	return sync.OnceFunc(func() { close(r.hold) })
}

func (r *fakeRouter) leadsTo(host string) func() bool {
	return func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.host == host
	}
}

func (r *fakeRouter) mustServe(t *testing.T, c *clustertest.Cluster, host string) {
	t.Helper()
	if c.World.MustRunOnlyOn(host, routedMove.PID); !r.leadsTo(host)() {
		t.Fatalf("the route does not lead to %s", host)
	}
}

func routeError(t *testing.T, client *api.Client) string {
	all, err := client.Addresses(t.Context())
	must(t, err)
	return all[0].RouteError
}

func TestAddressHook(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	ctx, client := t.Context(), c.Operator()
	fails := func(state migrate.State, text string) {
		t.Helper()
		if r := c.Settle(client, ask(t, client, routedMove).ID, state); !strings.Contains(r.Reason+migrate.Briefly(r.Blockers), text) {
			t.Errorf("no %q in %+v", text, r)
		}
	}
	newFakeRouter(t, client, netip.MustParsePrefix("10.98.0.0/16"))
	must(t, second(client.AddAddress(ctx, routedAddress)))
	fails(migrate.StateRefused, "no address hook")

	router := newFakeRouter(t, client)
	c.Eventually("a new hook routes the existing address", router.leadsTo("host-a"))
	router.fail("address-check host-b")
	fails(migrate.StateRefused, "failed at address-check")
	router.fail("address-assign host-b")
	fails(migrate.StateAborted, "failed at address-assign")
	router.mustServe(t, c, "host-a")

	router.fail("address-assign host-b", "address-assign host-a")
	fails(migrate.StateAborted, "may be unreachable")
	if _, err := client.AddAddress(ctx, routedAddress); err == nil || routeError(t, client) == "" {
		t.Errorf("the failure is not reported: %v", err)
	}
	router.fail()
	c.Eventually("the route is repaired", func() bool { return routeError(t, client) == "" })
	c.Settle(client, ask(t, client, routedMove).ID, migrate.StateDone)
	router.mustServe(t, c, "host-b")

	router.fail("address-release host-b")
	if _, err := client.RemoveAddress(ctx, "10.99.0.1"); err == nil || !router.leadsTo("")() {
		t.Errorf("removal with a failing hook: %v", err)
	}
}

// The route has already moved when the migration is interrupted.
func TestRouteFollowsTheOutcome(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]migrate.State{
		"cancel": migrate.StateAborted, "revert": migrate.StateReverted, "restart": migrate.StateDone, "restart after cancel": migrate.StateAborted,
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Long(t)
			c := withHosts(t, 1, []int{7})
			c.Agent("host-b").NeverRuns = want == migrate.StateReverted
			client := c.Operator()
			router := newFakeRouter(t, client)
			release := router.hang()
			defer release()
			must(t, second(client.AddAddress(t.Context(), routedAddress)))
			id := ask(t, client, routedMove).ID
			c.Eventually("the route moves", router.leadsTo("host-b"))
			if want == migrate.StateAborted {
				must(t, second(client.Cancel(t.Context(), id)))
			}
			if leader := c.Leader(); strings.HasPrefix(name, "restart") {
				c.Kill(leader)
				c.Boot(leader)
			}
			release()
			if c.Settle(client, id, want); want == migrate.StateDone {
				router.mustServe(t, c, "host-b")
			} else {
				router.mustServe(t, c, "host-a")
			}
		})
	}
}

func TestStrictDoesNotWaitForAddressHook(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	router := newFakeRouter(t, client)
	release := router.hang()
	defer release()
	must(t, second(client.AddAddress(t.Context(), routedAddress)))
	strict := routedMove
	strict.Options.Strict, strict.Options.MaxDowntime = true, time.Second
	id := ask(t, client, strict).ID
	c.Await(client, id, inState(migrate.StateAborted))
	release()
	if r := c.Settle(client, id, migrate.StateAborted); !strings.Contains(r.Reason, "downtime limit") {
		t.Errorf("%+v", r)
	}
	router.mustServe(t, c, "host-a")
}
