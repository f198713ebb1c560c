package dashboard_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/internal/dashboard"
	"github.com/pagurus-project/pagurus/internal/browsertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	size   = 1000 // hosts, processes on a host, and migrations
	markup = "<img src=x onerror=alert(1)>"
)

func hostName(i int) string { return fmt.Sprintf("node-%04d", i%size) }

func command(i int) string {
	return []string{"redis-server *:6379", "/usr/bin/java -jar search.jar", "nginx: master process", "python3 worker.py " + markup}[i%4]
}

// TestLargeCluster shows every page with generated API responses.
func TestLargeCluster(t *testing.T) {
	testenv.Long(t)
	random := rand.New(rand.NewPCG(1, 2))
	hosts, loads := simulateHosts(random)
	history := simulateHistory(random)
	var processes []migrate.Process
	for i := range size {
		processes = append(processes, migrate.Process{PID: 100 + i, PPID: 1, Host: hostName(0), Command: command(i), ResidentBytes: random.Uint64N(1 << 28)})
	}
	processes[1].Workload, processes[1].Group = "container/shop-app-1", "project/shop"
	documents := map[string]any{
		"identity":             api.Identity{Name: "admin", Role: trust.RoleOperator},
		"servers":              simulateServers(),
		"addresses":            simulateAddresses(),
		"hosts":                api.Hosts{Hosts: hosts},
		"hosts/node-0000":      hosts[0],
		"hosts/node-0000/load": loads[0],
		"load":                 api.Load{Hosts: loads},
		"processes":            api.Processes{Processes: processes},
		"migrations/m999":      history[999],
		"migrations/m998":      history[998],
		"drains":               simulateDrains(),
		"balancing":            api.Balancing{}.WithDefaults(),
		"balancing/proposals":  simulateProposals(loads),
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+dashboard.Prefix, dashboard.Serve)
	for path, document := range documents {
		mux.HandleFunc("GET /v1/"+path, func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(document) })
	}
	mux.HandleFunc("GET /v1/migrations", func(w http.ResponseWriter, r *http.Request) {
		last, _ := strconv.Atoi(r.FormValue("last"))
		_ = json.NewEncoder(w).Encode(api.Migrations{Migrations: history[size-last:]})
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	browsertest.Run(t, "large.test.js", server.URL+dashboard.Prefix, "MARKUP="+markup)
}

func simulateHosts(random *rand.Rand) (hosts []migrate.Host, loads []api.HostLoad) {
	for i := range size {
		host := migrate.Host{
			Name: hostName(i), Address: fmt.Sprintf("2001:db8::%x", i+1), Status: "dead", Agent: "1.0.0",
			Labels: migrate.Labels{"rack": fmt.Sprint("r", i/40)}, Unschedulable: i >= 1 && i <= 3,
		}
		if i%200 != 7 {
			if i == 1 {
				host.Agent = "v0.0.0-20261231101500-630bfb39a1b2+dirty 630bfb39a1b2"
			}
			host.Status, host.Kernel, host.CPUs = "alive", []string{"6.12.57+deb12-amd64", "6.1.0-41-amd64"}[i%2], 32
			host.MemoryBytes, host.FreeBytes = 128<<30, 16<<30+random.Uint64N(96<<30)
			host.Load1 = max(14+6*random.NormFloat64(), 0)
			loads = append(loads, api.HostLoad{Name: host.Name, CPUs: host.CPUs, Demand: api.Demand{Running: host.Load1}})
		}
		hosts = append(hosts, host)
	}
	hosts[size-1].Labels["note"] = markup
	return hosts, loads
}

func simulateServers() api.Servers {
	all := api.Servers{Leader: hostName(10)}
	for i, status := range []string{"alive", "alive", "dead"} {
		all.Servers = append(all.Servers, api.Server{Name: hostName(10 + i), Address: fmt.Sprintf("[2001:db8::%x]:7411", 11+i), Voter: true, Status: status})
	}
	return all
}

func simulateAddresses() (all api.Addresses) {
	for i := range 200 {
		prefix := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(10 + i)}), 24)
		all.Addresses = append(all.Addresses, migrate.Address{Prefix: prefix, Host: hostName(i * 5), Leaving: i == 2})
	}
	all.Addresses[1].RouteError = "the hook route-update timed out"
	return all
}

func simulateHistory(random *rand.Rand) (history []migrate.Report) {
	for i := range size {
		downtime := 15 + 20*random.ExpFloat64()
		r := migrate.Report{
			ID: fmt.Sprint("m", i), PID: 2000 + i, Command: command(i), From: hostName(i * 7), To: hostName(i*7 + 40), By: "admin",
			State: migrate.StateDone, Settled: true, Created: time.Now().Add(time.Duration(i-size) * 5 * time.Minute), DowntimeMS: downtime,
			PhasesMS: map[string]float64{migrate.PhaseDump: downtime / 4, migrate.PhaseTransfer: downtime / 4, migrate.PhaseRestore: downtime / 2},
		}
		for pages := 1000 + random.Uint64N(1<<20); pages > 100; pages /= 3 {
			round := migrate.Round{N: len(r.Rounds), Pages: pages, Bytes: pages << 12, MS: float64(pages) / 200, Frozen: pages/3 <= 100}
			r.Rounds, r.Bytes, r.TotalMS = append(r.Rounds, round), r.Bytes+round.Bytes, r.TotalMS+round.MS
		}
		if r.WireBytes = r.Bytes; i%30 == 5 {
			r.State, r.DowntimeMS = migrate.StateAborted, 0
		}
		history = append(history, r)
	}
	history[998].Incomplete, history[998].Reason = true, migrate.LossPrefix+"a file"
	return history
}

func simulateDrains() api.Drains {
	running := migrate.Drain{Host: hostName(1), By: "admin", Since: time.Now(), State: migrate.DrainRunning}
	safe, forwarding := running, running
	safe.Host, safe.State, safe.Remaining, safe.SafeToReboot = hostName(2), migrate.DrainDone, &migrate.Remaining{}, true
	forwarding.Host, forwarding.State, forwarding.Remaining = hostName(3), migrate.DrainDone, &migrate.Remaining{Connections: 12}
	safe.Remaining.Restartable = []string{"unit exporter.service"}
	safe.Trees = []migrate.DrainedTree{
		{PID: 700, Workload: "unit/exporter.service", State: migrate.TreeStays, Restartable: true, Why: "a policy declares it restartable"},
		{PID: 701, Workload: "container/web", State: migrate.TreeMoved, To: hostName(9)},
		{PID: 702, Workload: "container/cache", State: migrate.TreeMoved, To: hostName(9), Incomplete: true},
		{PID: 703, Workload: "container/queue", State: migrate.TreeMoved, To: hostName(9), Why: "the destination failed"},
	}
	forwarding.Remaining.Blockers = []migrate.Finding{{Code: migrate.CodeSupervised, Detail: "a boot would start a second copy of unit db.service", Hint: "systemctl disable db.service"}}
	for i := range migrate.MaxDrainedTrees {
		tree := migrate.DrainedTree{PID: 100 + i, Command: command(i), State: migrate.TreeWaiting}
		if i < 300 {
			tree.State, tree.To = migrate.TreeMoved, hostName(10+i)
		}
		running.Trees = append(running.Trees, tree)
	}
	running.Trees[0].State = migrate.TreeMoving
	running.Trees[1].State, running.Trees[1].Why = migrate.TreeStays, "namespace: process 101 is not in the agent's network namespace"
	return api.Drains{Drains: []migrate.Drain{running, safe, forwarding}}
}

func simulateProposals(loads []api.HostLoad) api.Proposals {
	all := api.Proposals{BudgetLeft: 14, Unhelped: []api.HostNote{{Host: hostName(7), Why: "no response"}}}
	for i, host := range loads {
		if load := host.CPULoad(); load > 0.8 {
			all.Proposals = append(all.Proposals, api.Proposal{
				PID: 100 + i, Command: command(i), CopyMS: 2400, DowntimeMS: 35, Why: host.Name + " is overloaded; benefit 310 against cost 4",
				From: api.Shift{Host: host.Name, CPUBefore: load, CPUAfter: load - 0.2, MemoryBefore: 0.6, MemoryAfter: 0.5},
				To:   api.Shift{Host: hostName(i + 300), CPUBefore: 0.1, CPUAfter: 0.3, MemoryBefore: 0.2, MemoryAfter: 0.3},
			})
		}
	}
	return all
}
