package e2e

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestDrain empties a host of ten processes, of which one cannot move, and has them come back. Meanwhile the leader is killed, and clients
// ask each of the others.
func TestDrain(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 4*time.Minute)
	anotherLab(ctx, t)
	launch := func(args ...string) *testbed.Process {
		p, err := bed.Start(ctx, "host-a", append(args, "-size", "4MiB", "-threads", "1", "-rate", "200", "-ask", "$ASK")...)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	var services []netip.AddrPort
	for i := range 9 {
		service := netip.MustParsePrefix(fmt.Sprintf("10.77.0.%d/24", 120+i))
		addAddress(ctx, t, service, "host-a")
		services = append(services, netip.AddrPortFrom(service.Addr(), 7351))
	}
	before, err := bed.Traces()
	if err != nil {
		t.Fatal(err)
	}
	var clients testbed.Clients
	servers := make(map[int]*testbed.Process)
	for _, at := range services {
		p := launch("$BIN/workload", "memory", "-echo", at.String())
		servers[p.PID], clients = p, append(clients, dialAll(ctx, t, at, 1)...)
	}
	stuck := launch("unshare", "--net", "$BIN/workload", "memory")
	run := func(want int, document any, args ...string) {
		t.Helper()
		if code, stderr, err := bed.Run(ctx, document, args...); err != nil || code != want {
			t.Fatalf("%v: exit code %d, %v: %s", args, code, err, stderr)
		}
	}
	var d migrate.Drain
	if run(2, &d, "drain", "host-a", "--dry-run"); d.Count(migrate.TreeWaiting) != 9 || d.Count(migrate.TreeStays) != 1 {
		t.Fatalf("it foresees %+v", d.Trees)
	}
	var checked api.CheckedProcesses
	run(0, &checked, "ps", "--host", "host-a", "--check")
	if len(checked.Processes) != 10 || slices.ContainsFunc(checked.Processes, func(p api.CheckedProcess) bool { return p.Movable == (p.PID == stuck.PID) }) {
		t.Errorf("%+v", checked)
	}
	var details api.HostDetails
	if run(0, &details, "hosts", "host-a"); details.Capabilities == nil || len(details.Capabilities.CPUFeatures) == 0 || details.Capabilities.DirtyTracker == "" {
		t.Errorf("%+v", details)
	}
	run(0, nil, "limits", "--incoming", "1")

	mustServe(t, clients, func() {
		var out bytes.Buffer
		drain := bed.Command(ctx, "drain", "host-a", "--max-parallel", "3", "--patience", "1m")
		drain.Stdout = &out
		progress, err := drain.StderrPipe()
		if err = errors.Join(err, drain.Start()); err != nil {
			t.Fatal(err)
		}
		killed := false
		for lines := bufio.NewScanner(progress); lines.Scan(); {
			if t.Log(lines.Text()); strings.HasPrefix(lines.Text(), "[") && !strings.Contains(lines.Text(), "/10] ") {
				t.Error("it counts what is not the host's, as the agent's own probes")
			}
			if !killed && strings.Contains(lines.Text(), "has moved") {
				killed = true
				(&fault{t: t, ctx: ctx}).kill(leader)
			}
		}
		exit, _ := errors.AsType[*exec.ExitError](drain.Wait())
		if t.Log(&out); exit == nil || exit.ExitCode() != 2 || !killed || !strings.HasPrefix(out.String(), "Drain of host-a finished: 9 moved, 1 staying.") {
			t.Errorf("it ends with %v%s", exit, bed.Logs("host-a"))
		}
	})
	run(0, &d, "drains", "host-a")
	arrived := make(map[string]int)
	for _, tree := range d.Trees {
		if p := servers[tree.PID]; p != nil && tree.State == migrate.TreeMoved {
			p.Host = tree.To
			arrived[tree.To]++
			alone(t, p)
		} else if tree.PID != stuck.PID || !strings.HasPrefix(tree.Why, string(migrate.CodeNamespace)) {
			t.Errorf("%+v", tree)
		}
	}
	if arrived["host-b"] < 3 || arrived["host-c"] < 3 {
		t.Errorf("they are not spread: %v", arrived)
	}
	var hosts api.Hosts
	if run(0, &hosts, "hosts"); slices.IndexFunc(hosts.Hosts, func(h migrate.Host) bool { return !h.Unschedulable }) != 1 {
		t.Errorf("%+v", hosts)
	}

	var undone struct{ Back []migrate.Report }
	mustServe(t, clients, func() { run(0, &undone, "undrain", "host-a", "--move-back") })
	for _, r := range undone.Back {
		servers[r.PID].Arrived(settled(ctx, t, r.ID))
	}
	for _, p := range servers {
		if alone(t, p); p.Host != "host-a" {
			t.Errorf("process %d is still on %s", p.PID, p.Host)
		}
		content(ctx, t, p)
	}
	errs := []error{clients.End(), stuck.End(ctx, unix.SIGKILL)}
	for _, p := range servers {
		errs = append(errs, p.End(ctx, unix.SIGKILL))
	}
	if err := errors.Join(errs...); err != nil {
		t.Error(err)
	}
	nothingLeft(ctx, t, before)
}
