package coordinator_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/browsertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/uiproxy"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func getJSON[T any](t *testing.T, c *clustertest.Cluster, path string) (document T) {
	t.Helper()
	status, body := get(t, c, "one", "viewer", path)
	if status != http.StatusOK {
		t.Fatalf("%s: %d %s", path, status, body)
	}
	must(t, json.Unmarshal([]byte(body), &document))
	return document
}

func TestDashboardViewer(t *testing.T) {
	testenv.Long(t)
	c := withHosts(t, 1, []int{7})
	proxy := uiproxy.New(c.Client(trust.RoleViewer, "monitor").Transport(), false)
	server := httptest.NewServer(proxy)
	defer server.Close()
	browsertest.Run(t, "viewer.test.js", proxy.SignInURL(server.Listener.Addr()))
	c.World.MustRunOnlyOn("host-a", 7)
}

func TestDashboardTypes(t *testing.T) {
	t.Parallel()
	type schema struct{ Properties map[string]any }
	type components struct{ Schemas map[string]schema }
	schemas := getJSON[struct{ Components components }](t, clustertest.Start(t, 1), "/openapi.json").Components.Schemas
	source, err := os.ReadFile("internal/dashboard/static/types.js")
	must(t, err)
	var name string
	for _, tag := range regexp.MustCompile(`@(typedef|property) \{.*\} \[?(\w+)`).FindAllStringSubmatch(string(source), -1) {
		if tag[1] == "typedef" {
			name = tag[2]
		} else if schemas[name].Properties[tag[2]] == nil {
			t.Errorf("the dashboard uses %s.%s, which the API does not have", name, tag[2])
		}
	}
	if name == "" {
		t.Error("found no types")
	}
}

func TestDashboardQueries(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7, 8, 9})
	client := c.Operator()
	for _, pid := range []int{7, 8, 9} {
		c.Settle(client, ask(t, client, api.MoveRequest{PID: pid, To: "host-b"}).ID, migrate.StateDone)
	}
	for query, want := range map[string][]int{
		"last=2": {8, 9}, "last=3": {7, 8, 9}, "last=4": {7, 8, 9}, "last=1&pid=7": {7}, "last=2&limit=1": {8}, "last=1&pid=1": nil,
	} {
		var got []int
		for _, r := range getJSON[api.Migrations](t, c, "/v1/migrations?"+query).Migrations {
			got = append(got, r.PID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s lists PIDs %v, want %v", query, got, want)
		}
	}
	for _, summary := range []bool{true, false} { // in this order, to show that the cached measurement stays whole
		hosts := getJSON[api.Load](t, c, fmt.Sprint("/v1/load?summary=", summary)).Hosts
		if len(hosts) != 2 || (len(hosts[1].Trees) == 0) != summary {
			t.Errorf("summary=%t: %+v", summary, hosts)
		}
	}
	if id, err := c.Client(trust.RoleAgent, "host-a").Identity(t.Context()); err != nil || !slices.Equal(id.Hosts, []string{"host-a"}) {
		t.Errorf("identity of an agent: %+v, %v", id, err)
	}
}

func TestDashboardWithClientCertificate(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{7})
	config := c.CA.Credentials(t, trust.RoleOperator, "admin").Client(trust.AllowRoles(trust.RoleCoordinator))
	base := fmt.Sprint("https://127.0.0.1:", c.Config(c.Follower()).HTTPPort)
	resp, body, err := request(t, config, http.MethodGet, base+"/ui/", "")
	must(t, err)
	if !strings.Contains(body, "app.js") || !strings.Contains(resp.Header.Get("Content-Security-Policy"), "script-src 'self';") {
		t.Errorf("page: %v\n%s", resp.Header, body)
	}
	for origin, want := range map[string]int{base: http.StatusOK, "https://other.example": http.StatusForbidden} {
		c.Eventually("a leader responds", func() bool {
			resp, body, err = request(t, config, http.MethodPost, base+"/v1/check", `{"pid":7,"from":"host-a"}`, "Origin", origin)
			must(t, err)
			return resp.StatusCode != http.StatusServiceUnavailable
		})
		if resp.StatusCode != want {
			t.Errorf("origin %s: %s, want %d: %s", origin, resp.Status, want, body)
		}
	}
}
