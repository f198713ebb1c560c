package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// leaseHolder takes a write lease. Breaking it kills the process with SIGIO.
const leaseHolder = `
import fcntl, signal, sys
f = open(sys.argv[2], "w+")
f.write("same"); f.flush()
fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("ready", flush=True)
signal.pause()`

func TestCheckKeepsLeases(t *testing.T) {
	need(t, "python3")
	for _, holderHost := range []string{"host-a", "host-b"} {
		t.Run(holderHost, func(t *testing.T) {
			ctx, path := limit(t, testenv.Timeout), "/srv/local/leased-on-"+holderHost
			holder := start(ctx, t, holderHost, "python3", "-c", leaseHolder, "$ASK", path)
			checked, blocker := holder, "does not exist on the destination"
			if holderHost == "host-b" { // the destination compares its copy of the file
				blocker = "holds a write lease"
				checked = start(ctx, t, "host-a", "sh", "-c", `printf same >$1; exec 5<$1; echo ready; while :; do sleep 1000; done`, "$ASK", path)
			}
			var c migrate.Check
			code, stderr, err := bed.Run(ctx, &c, "check", fmt.Sprint(checked.PID), "--from", "host-a", "--to", "host-b")
			if err != nil || code != 2 || !strings.Contains(fmt.Sprint(c.Blockers), blocker) {
				t.Errorf("exit code %d, %v, blockers %v: %s", code, err, c.Blockers, stderr)
			}
			on(ctx, t, holderHost, "grep", "-E", fmt.Sprintf("LEASE +ACTIVE +WRITE %d ", holder.PID), "/proc/locks")
		})
	}
}
