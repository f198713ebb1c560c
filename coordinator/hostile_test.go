package coordinator_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// noise takes six times as much in JSON.
func noise(bytes int) string { return strings.Repeat("\x01", bytes) }

// Whatever one host answers, the others are listed, and the log can be read again.
func TestLongAnswers(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	c.World.AddProcess("host-b", 8)
	ctx, client := t.Context(), c.Operator()
	c.Agent("host-a").Lie(func(answer any) {
		findings := slices.Repeat([]*migratev1.Finding{{Code: noise(2000), Detail: noise(2000), Hint: noise(2000)}}, 500)
		switch a := answer.(type) {
		case *migratev1.DescribeResponse:
			a.Kernel, a.AgentVersion = noise(1<<20), noise(1<<20)
		case *migratev1.ListProcessesResponse:
			a.Processes = slices.Repeat([]*migratev1.Process{{Pid: 7, Command: noise(2000), State: noise(100), Migration: noise(100)}}, 2000)
		case *migratev1.InspectResponse:
			a.Blockers, a.Warnings = findings, findings
		case *migratev1.SetAddressesResponse:
			a.Failures = []*migratev1.AddressFailure{{Address: "10.0.0.100", Reason: noise(1 << 20)}}
		}
	})
	small := func(what string, answer any, most int) {
		t.Helper()
		if text, err := json.Marshal(answer); err != nil || len(text) > most {
			t.Errorf("%s: %d bytes, %v", what, len(text), err)
		}
	}
	hosts, err := client.Hosts(ctx)
	must(t, err)
	small("hosts", hosts, 10_000)
	for _, host := range []string{"", "host-a"} {
		processes, err := client.Processes(ctx, host)
		must(t, err)
		small("processes", processes, api.MaxDocumentBytes/8)
	}
	_, err = client.AddAddress(ctx, api.AddressRequest{Address: "10.0.0.100/24", Host: "host-a"})
	small("a failure of an address", err, 20_000)

	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused)
	small("a migration", r, 1<<20)
	if last := r.Blockers[len(r.Blockers)-1]; !strings.HasPrefix(last.Detail, "and 49") {
		t.Errorf("the last blocker is %.100q", last.Detail)
	}
	snapshot, err := client.Snapshot(ctx)
	must(t, err, second(client.RestoreSnapshot(ctx, snapshot)))
}

// However many migrations a host has given long reasons, all are listed, in pages that a client reads.
func TestManyLongRecords(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	c.Agent("host-a").Lie(func(answer any) {
		if a, ok := answer.(*migratev1.InspectResponse); ok {
			a.Blockers = slices.Repeat([]*migratev1.Finding{{Detail: noise(1000)}}, 40)
		}
	})
	const records = 40
	for range records {
		c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused)
	}
	page, err := client.MigrationsAfter(t.Context(), api.Filter{}, "", 0)
	must(t, err)
	all, err := client.Migrations(t.Context(), api.Filter{})
	if err != nil || len(page.Migrations) == records || len(all) != records {
		t.Errorf("%d of %d on the first page, %v", len(page.Migrations), len(all), err)
	}
}

// An agent that asks and does not read has few answers wait for it, and not for long. Others are answered meanwhile.
func TestAnswersThatAreNotRead(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := withHosts(t, 1, nil)
	ctx, own := t.Context(), c.Client(trust.RoleAgent, "host-a")
	c.Agent("host-a").Lie(func(answer any) {
		if a, ok := answer.(*migratev1.ListProcessesResponse); ok {
			a.Processes = slices.Repeat([]*migratev1.Process{{Pid: 7, Command: noise(2000), State: noise(100), Migration: noise(100)}}, 5000)
		}
	})
	transport := &http.Transport{TLSClientConfig: c.CA.Credentials(t, trust.RoleAgent, "host-a").Client(trust.AllowRoles(trust.RoleCoordinator))}
	defer transport.CloseIdleConnections()
	neverRead := func(path string) (status int) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("https://127.0.0.1:%d%s", c.Config("one").HTTPPort, path), nil)
		must(t, err)
		resp, err := transport.RoundTrip(req)
		must(t, err)
		t.Cleanup(func() { resp.Body.Close() })
		return resp.StatusCode
	}
	for range 31 {
		neverRead("/v1/events") // on which nothing happens
	}
	if large, more := neverRead("/v1/processes?host=host-a"), neverRead("/v1/hosts"); large != http.StatusOK || more != http.StatusTooManyRequests {
		t.Errorf("the last one that it may have is answered with %d, and one more with %d", large, more)
	}
	must(t, second(c.Client(trust.RoleAgent, "host-b").Hosts(ctx)))
	c.Eventually("the server to give the answer up", func() bool { return second(own.Hosts(ctx)) == nil })
}

// An empty message is two bytes on the wire, and a hundred in memory.
func TestManyEmptyMessages(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := withHosts(t, 1, nil)
	liar := c.Agent("host-a")
	liar.Lie(func(answer any) {
		if a, ok := answer.(*migratev1.ListProcessesResponse); ok {
			a.Processes = slices.Repeat([]*migratev1.Process{{}}, migratev1.MaxAnswerParts+1)
		}
	})
	if _, err := c.Operator().Processes(t.Context(), "host-a"); code(err) != api.CodeUnreachable || !strings.Contains(err.Error(), "parts") {
		t.Errorf("an answer: %v", err)
	}
	_, err := liar.Coordinator("one").Report(t.Context(), &migratev1.ReportRequest{Host: "host-a", Event: &migratev1.ReportRequest_Progress{
		Progress: &migratev1.Progress{Rounds: slices.Repeat([]*migratev1.Round{{}}, migratev1.MaxReportParts)},
	}})
	if status.Code(err) != codes.Internal || !strings.Contains(err.Error(), "parts") {
		t.Errorf("a report: %v", err)
	}
}
