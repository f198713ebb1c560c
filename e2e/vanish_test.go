package e2e

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var vanishEverywhere bool

// These are three tests so that they run in separate labs at the same time.
func TestVanishSource(t *testing.T)      { vanishAtInstants(t, "host-a", "source") }
func TestVanishDestination(t *testing.T) { vanishAtInstants(t, "host-b", "destination") }
func TestVanishBystander(t *testing.T)   { vanishAtInstants(t, "host-c", bystander) }

// vanishAtInstants: a host is lost with all that is on it. The process runs on the other one, with its connections, if that had all of it
// and may; if not, nothing of it is left there. Either way, what its clients have heard is linearizable. The third host is the
// leader's when it is lost, and the others are at every second point.
func vanishAtInstants(t *testing.T, lost, role string) {
	testenv.Long(t)
	results := table{}
	for i, at := range instants {
		if !vanishEverywhere && at.point != "committing" {
			continue
		}
		n, side, leads := tally{}, role, i%2 == 1 || role == bystander
		if leads {
			side += ", which leads,"
		}
		passed := t.Run(at.point+" "+lost, func(t *testing.T) { vanish(t, at, lost, leads, n) })
		results.add("the "+side+" vanishes at "+at.point, n, passed)
	}
	results.print(t, columnRuns, columnFaults, "done", "aborted", "refused", "reverted",
		columnLost, columnWithHost, columnDuplicated, columnReset, columnOrphaned, columnLeftovers, columnHistories, columnFailed)
}

// elect has one leader after the other die, until chance has chosen that of a host.
func (f *fault) elect(host string) {
	for name, _ := f.whereIs(leader); name != host; {
		last := name
		if err := errors.Join(f.coordinator(last).Kill(f.ctx), f.coordinator(last).Stop(f.ctx)); err != nil {
			f.t.Fatal(err)
		}
		f.await("another leader", func() bool { name, _ = f.whereIs(leader); return name != last })
		if err := f.coordinator(last).Start(f.ctx); err != nil {
			f.t.Fatal(err)
		}
	}
}

func vanish(t *testing.T, at instant, lost string, leads bool, n tally) {
	const patience = 3 * time.Minute // the process may stand still for the minute that a leader waits for PREPARED
	ctx := limit(t, patience)
	anotherLab(ctx, t)
	left := map[string]string{"host-a": "host-b", "host-b": "host-a"}[lost]
	// What has run there is lost with that host, and what was not decided with this one.
	survives := map[string]bool{"host-a": at.point != "disposing", "host-b": at.state == migrate.StateCommitted, "": true}[left]
	f, served := &fault{t: t, ctx: ctx}, netip.AddrPortFrom(alongFault.Addr(), 7351)
	if lost == "host-c" {
		f.by = map[string]string{"host-a": "host-b", "host-b": "host-a"}[at.held]
	}
	if leads {
		f.elect(lost)
	}
	f.ask(new(any), "address", "add", alongFault.String(), "--host", "host-a")
	var err error
	if f.process, err = bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-size", "64MiB", "-echo", served.String(), "-ask", "$ASK"); err != nil {
		t.Fatal(err)
	}
	h := &history{began: time.Now()}
	defer f.count(n)
	defer h.judge(t, n)
	f.clients, f.silent = h.dial(f), dialAll(ctx, t, served, 3)
	for _, c := range f.clients {
		c.Patience = patience
	}
	seen := f.clients.During(func() {
		defer func() {
			if !survives || t.Failed() {
				_ = f.clients.Close() // nobody is going to answer
			}
		}()
		f.holdAt(at.held, at.point)
		f.begin(at.flags...)
		f.await("the migration to be held", f.isHeld)
		if at.held == lost {
			f.held = nil
		}
		if err := host(t, lost).Vanish(); err != nil {
			t.Fatal(err)
		}
		n[columnFaults]++
		f.letGo()
		var r migrate.Report
		f.await("the migration to be settled", func() bool {
			if f.ask(&r, "show", f.id); slices.Contains(r.Awaits, lost) {
				f.ask(new(any), "fence", lost, "--yes")
			}
			return r.Settled
		})
		t.Logf("%s: %s", r.State, r.Reason)
		n[string(r.State)]++
		if left == "" { // both are
			left = map[bool]string{false: "host-a", true: "host-b"}[r.State == migrate.StateDone]
		}
		copies, err := f.process.Copies()
		runs := (r.State == migrate.StateDone) == (left == "host-b")
		if err != nil || runs != survives || runs && len(copies) != 1 || !runs && len(copies) > 0 || runs != has(t, left, served.Addr()) {
			t.Fatalf("it is %s, and there are %v, %v%s", r.State, copies, err, bed.Logs(left))
		}
	})
	for _, err := range seen.Errors {
		if survives || !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	}
	if survives {
		f.process.Host = left
		f.end()
	} else {
		n[columnWithHost], n[columnOrphaned] = 1, len(f.clients)+len(f.silent)
	}
	f.await("nothing to be left", func() bool {
		traces, err := bed.Traces()
		n[columnLeftovers] = len(slices.DeleteFunc(traces, func(s string) bool {
			return !strings.Contains(s, " table ") && !strings.Contains(s, " device ") && !strings.Contains(s, "/migrations/") && !strings.Contains(s, "pagurus-"+f.id)
		}))
		return err == nil && n[columnLeftovers] == 0
	})
	f.mustHoldNothing()
}

// TestBrokenStream: a link is cut in pre-copy for longer than TCP is allowed to try. The pages that have crossed do not cross again.
func TestBrokenStream(t *testing.T) {
	testenv.Long(t)
	f := newFault(t, "host-a", "copying")
	f.begin("--bandwidth", "200Mbit")
	f.await("the migration to be held", f.isHeld)
	end := cutOff(f, "host-b", "")
	f.letGo()
	f.await("the page connection to be given up", func() bool {
		const established = ":1CFE 01 " // with port 7422
		sockets, err := os.ReadFile(filepath.Join(f.root("host-a"), "proc/1/net/tcp"))
		return err == nil && !strings.Contains(string(sockets), established)
	})
	end()
	f.judge([]migrate.State{migrate.StateDone})
	f.end()
	log, err := os.ReadFile(host(t, "host-a").Daemon("agent").Log())
	if err != nil || !slices.ContainsFunc(strings.Split(string(log), "\n"), func(line string) bool {
		return strings.Contains(line, f.id) && strings.Contains(line, "page stream reconnected")
	}) {
		t.Errorf("it was not resumed: %v%s", err, bed.Logs("host-a"))
	}
}
