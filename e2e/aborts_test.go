package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var aborts = flag.Int("aborts", 20, "how many moves in a row TestAborts aborts")

// TestAborts aborts move after move of a server with a hundred connections: at the end of the freeze, after the promise, or when chance has it.
// The server and its clients are as before, nobody is reset, and none of its calls is interrupted.
func TestAborts(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, time.Minute+time.Duration(*aborts)*5*time.Second)
	address := netip.MustParsePrefix("10.77.0.108/24")
	at := netip.AddrPortFrom(address.Addr(), 7345)
	addAddress(ctx, t, address, "host-a")
	n := tally{}
	t.Cleanup(func() {
		results := table{"cancel": n, "": n}
		results.print(t, columnRuns, columnFaults, columnLost, columnDuplicated, columnReset, columnLeftovers)
	})
	countLeftovers(t, n)
	p := start(ctx, t, "host-a", "$BIN/workload", "epoll", "-echo", at.String(), "-ask", "$ASK")
	clients := dialAll(ctx, t, at, 100)
	whole := &fault{t: t, process: p, clients: clients}
	defer whole.count(n)
	mustServe(t, clients, func() {})
	// Of its memory what is not Go's, which maps more when it likes.
	state := func() string {
		return on(ctx, t, "host-a", "sh", "-c", `cd /proc/$0; grep -E '^(Pid|PPid|TracerPid|Uid|Gid|Groups|Cap|Sig(Ign|Cgt)|Seccomp)' status; cat cgroup limits
			grep -E ' ..x. |/' maps; grep -cE 'VmFlags.* u[mw]' smaps; ls -l fd | grep -o '[0-9]* -> .*' | grep -v /ask`, fmt.Sprint(p.PID))
	}
	descriptors := func() (n int) { // of all agents
		for _, h := range bed.Lab.Hosts() {
			pid, err := h.Daemon("agent").PID(ctx)
			if err != nil {
				t.Fatal(err)
			}
			n += len(strings.Fields(on(ctx, t, h.Name(), "ls", fmt.Sprintf("/proc/%d/fd", pid))))
		}
		return n
	}
	before, had, wire := state(), descriptors(), newTap(t, at)
	mustServe(t, clients[:10], func() {
		for i := range *aborts {
			f := &fault{t: t, ctx: ctx, process: p}
			if held := []instant{{point: "built", held: "host-b"}, {point: "promised", held: "host-a"}}; i%3 < len(held) {
				f.beginUntilAgentAt(held[i%3])
			} else {
				f.holdAt("host-a", "promised") // so that it is never too late
				f.begin()
				<-time.After(rand.N(300 * time.Millisecond))
			}
			n[columnRuns]++
			f.ask(new(any), "cancel", f.id)
			n[columnFaults]++
			if os.Remove(f.hold) != nil {
				f.await("the agent to be held", f.isHeld)
			}
			f.letGo()
			if r := settled(ctx, t, f.id); r.State != migrate.StateAborted {
				t.Fatalf("%s: %s %v", r.State, r.Reason, r.Blockers)
			}
		}
	})
	mustServe(t, clients, func() {})
	wire.judge("host-a")
	if after := state(); after != before {
		t.Errorf("it has changed:\n%s", cmp.Diff(before, after))
	}
	whole.mustHoldNothing()
	const kept = 16 // connections between daemons, and what an agent opens once
	if err := testbed.Await(limit(t, 30*time.Second), "descriptors to be closed", func() (bool, error) { return descriptors() <= had+kept, nil }); err != nil {
		t.Errorf("the agents had %d descriptors, and have %d", had, descriptors())
	}
	content(ctx, t, p)
	if err := clients.End(); err != nil {
		t.Error(err)
	}
}
