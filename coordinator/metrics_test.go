package coordinator_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func get(t *testing.T, c *clustertest.Cluster, server, viewer, path string) (status int, body string) {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: c.CA.Credentials(t, trust.RoleViewer, viewer).Client(trust.AllowRoles(trust.RoleCoordinator))}
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Get(fmt.Sprintf("https://127.0.0.1:%d%s", c.Config(server).HTTPPort, path))
	must(t, err)
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	must(t, err)
	return resp.StatusCode, string(content)
}

// Metrics say what has happened, and are those that the documents and the dashboard know.
func TestMetrics(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	listen(t, client, migrate.Hook{Points: migrate.Points[:1]}, at("", 0))
	held := make(chan struct{})
	letGo := sync.OnceFunc(func() { close(held) })
	defer letGo()
	once(c.World, "host-a", agenttest.Freeze, func() { <-held })
	must(t, second(client.Drain(t.Context(), "host-a", api.DrainRequest{})))
	c.Eventually("rates are told", func() bool {
		_, served := get(t, c, "one", "prometheus", "/metrics")
		return strings.Contains(served, "\npagurus_copy_bytes_per_second 5000\n") && strings.Contains(served, "\npagurus_dirty_bytes_per_second 300\n")
	})
	letGo()
	awaitDrain(t, c, client, "it ends", ended)
	_, served := get(t, c, "one", "prometheus", "/metrics")
	for _, line := range []string{
		`pagurus_migrations_ended_total{state="DONE"} 1`, `pagurus_migrations_ended_total{state="ABORTED"} 0`, `pagurus_downtime_seconds_sum 0.004`,
		`pagurus_migrations{state="PENDING"} 0`, `pagurus_drain_trees{host="host-a",state="moved"} 1`, `pagurus_members{role="agent",status="alive"} 2`,
		`pagurus_raft_leader 1`, `pagurus_phase_seconds_count{phase="preflight"} 1`, `pagurus_page_bytes_total 413696`, `pagurus_wire_bytes_total 1010`,
		`pagurus_hook_deliveries_total{point="pre-move",result="delivered"} 1`, `pagurus_hook_seconds_count{point="pre-move"} 1`,
	} {
		if !strings.Contains(served, "\n"+line+"\n") {
			t.Errorf("%s is not among the metrics", line)
		}
	}
	if status, _ := get(t, c, "one", "eve?host=host-a", "/metrics"); status != http.StatusForbidden {
		t.Errorf("the viewer of one host gets %d", status)
	}

	for _, file := range []string{"../docs/metrics.md", "../deploy/grafana.json"} {
		content, err := os.ReadFile(file)
		must(t, err)
		if strings.HasSuffix(file, ".json") && !json.Valid(content) {
			t.Errorf("%s is no JSON", file)
		}
		for _, name := range regexp.MustCompile(`pagurus_[a-z_]+`).FindAllString(string(content), -1) {
			if !strings.Contains(served, "\n"+name+" ") && !strings.Contains(served, "\n"+name+"{") && !strings.Contains(served, "# TYPE "+name+" ") {
				t.Errorf("%s names %s, which is not served", file, name)
			}
		}
		for _, found := range regexp.MustCompile(`# TYPE (pagurus_\w+)`).FindAllStringSubmatch(served, -1) {
			if !strings.Contains(string(content), found[1]) {
				t.Errorf("%s does not know %s", file, found[1])
			}
		}
	}
}

// The page has every request and document of the description, and no link that leads nowhere.
func TestDocs(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	var description struct {
		OpenAPI string
		Paths   map[string]map[string]struct{ OperationID string }
	}
	_, text := get(t, c, "one", "eve", "/openapi.json")
	must(t, json.Unmarshal([]byte(text), &description))
	_, page := get(t, c, "one", "eve", "/docs")
	if !strings.HasPrefix(description.OpenAPI, "3.1") || len(description.Paths["/v1/drains/{host}"]) != 3 || !strings.HasSuffix(page, "</html>\n") {
		t.Errorf("%+v\n%s", description, page)
	}
	wanted := []string{"Event"}
	for _, operations := range description.Paths {
		for _, o := range operations {
			wanted = append(wanted, o.OperationID)
		}
	}
	for _, link := range regexp.MustCompile(`href="#([^"]*)"`).FindAllStringSubmatch(page, -1) {
		wanted = append(wanted, link[1])
	}
	for _, id := range wanted {
		if !strings.Contains(page, `id="`+id+`"`) {
			t.Errorf("the page does not tell of %s", id)
		}
	}
}

func TestPages(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	client := c.Operator()
	for pid := range 5 {
		ask(t, client, api.MoveRequest{PID: 2 + pid, To: []string{"host-b", "host-x"}[pid%2]})
	}
	var sizes []int
	for after := ""; after != "" || sizes == nil; {
		var page api.Migrations
		_, text := get(t, c, "one", "eve", "/v1/migrations?host=host-b&limit=2&after="+after)
		must(t, json.Unmarshal([]byte(text), &page))
		sizes, after = append(sizes, len(page.Migrations)), page.Next
	}
	if one, err := client.Migrations(t.Context(), api.Filter{PID: 3, Host: "host-a"}); err != nil || len(one) != 1 || fmt.Sprint(sizes) != "[2 1]" {
		t.Errorf("pages of %v; %+v, %v", sizes, one, err)
	}
}
