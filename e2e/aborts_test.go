package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate"
)

var aborts = flag.Int("aborts", 20, "how many moves in a row TestAborts aborts")

// TestAborts aborts move after move of a server with a hundred connections: at the end of the freeze, after the promise, or when chance has it.
// The server and its clients are as before, nobody is reset, and none of its calls is interrupted.
func TestAborts(t *testing.T) {
	ctx := limit(t, time.Minute+time.Duration(*aborts)*5*time.Second)
	address := netip.MustParsePrefix("10.77.0.108/24")
	at := netip.AddrPortFrom(address.Addr(), 7345)
	addAddress(ctx, t, address, "host-a")
	p := start(ctx, t, "host-a", "$BIN/workload", "epoll", "-echo", at.String(), "-ask", "$ASK")
	clients := dialAll(ctx, t, at, 100)
	mustServe(t, clients, func() {})
	// Of its memory what is not Go's, which maps more when it likes.
	state := func() string {
		return on(ctx, t, "host-a", "sh", "-c", `cd /proc/$0; grep -E '^(Pid|PPid|TracerPid|Uid|Gid|Groups|Cap|Sig(Ign|Cgt)|Seccomp)' status; cat cgroup limits
			grep -E ' ..x. |/' maps; grep -cE 'VmFlags.* u[mw]' smaps; ls -l fd | grep -o '[0-9]* -> .*' | grep -v /ask`, fmt.Sprint(p.PID))
	}
	before, wire := state(), newTap(t, at)
	mustServe(t, clients[:10], func() {
		for i := range *aborts {
			switch i % 3 {
			case 0:
				rehearsed(ctx, t, p, "host-b")
				continue
			case 1:
				f := &fault{t: t, ctx: ctx, process: p}
				f.beginUntilAgentAt(instant{point: "promised", held: "host-a"})
				f.ask(new(any), "cancel", f.id)
				f.letGo()
				settled(ctx, t, f.id)
				continue
			}
			id := detached(ctx, t, p, "host-b", "--rehearse")
			<-time.After(rand.N(300 * time.Millisecond))
			if _, _, err := bed.Run(ctx, nil, "cancel", id); err != nil { // which may be too late
				t.Fatal(err)
			}
			if r := settled(ctx, t, id); r.State != migrate.StateAborted && r.State != migrate.StateRehearsed {
				t.Fatalf("%s: %s %v", r.State, r.Reason, r.Blockers)
			}
		}
	})
	mustServe(t, clients, func() {})
	wire.judge("host-a")
	if after := state(); after != before {
		t.Errorf("it has changed:\n%s", cmp.Diff(before, after))
	}
	content(ctx, t, p)
	if err := clients.End(); err != nil {
		t.Error(err)
	}
	t.Logf("%d moves were aborted under %d connections", *aborts, len(clients))
}
