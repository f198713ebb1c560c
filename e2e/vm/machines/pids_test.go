package machines

import (
	"strings"
	"testing"
)

// If a unit's PID is taken after all, following the hint frees it, and the unit does not restart.
func testPIDConflict(t *testing.T, c cluster) {
	c.both(`printf '[Service]\nExecStart=sleep infinity\n' >/etc/systemd/system/sleeper.service; systemctl daemon-reload`)
	pid := c.a.sh("systemctl start sleeper; systemctl show --value --property MainPID sleeper")
	// The first start of this service takes the PID.
	c.b.sh(`cat >/run/squat <<-'END'
		if mkdir /run/squatted; then
			until [ "$!" = $1 ]; do kill $!; wait; echo $(($1 - 1)) >/proc/sys/kernel/ns_last_pid; sleep infinity & done
		fi
		systemd-notify --ready; sleep infinity
		END
		systemd-run --unit squatter --service-type notify --property NotifyAccess=all sh /run/squat ` + pid)

	const move = "migratectl move --unit sleeper --to host-b"
	refusal := c.a.fails(2, move)
	if n := strings.Count(refusal, "pid-taken"); n != 1 {
		t.Errorf("%d PID conflicts, want 1", n)
	}
	c.b.sh(hint(t, refusal, `run (systemctl restart \S+) on the destination`))
	c.a.sh(move)
	c.b.want("systemctl show --value --property MainPID sleeper", pid)
	c.b.sh("systemctl stop sleeper squatter")
}
