package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestUsers: a migration that is limited to some users, as those of a limited certificate are, moves their processes and no others.
func TestUsers(t *testing.T) {
	ctx := limit(t, time.Minute)
	const his, idle = "setpriv --reuid 1000 --regid 1000 --clear-groups ", "sleep 1000"
	for _, tt := range []struct{ name, script, refused string }{
		{"his", "exec " + his + idle, ""},
		{"his, with a capability", "exec " + his + "--inh-caps +chown --ambient-caps +chown " + idle, "has capabilities"},
		{"his, with a file that he could not open", "exec 3</etc/shadow " + his + idle, "/etc/shadow on the destination: the process's user may not open it"},
		{"his, in a directory that he could not reach", "mkdir -p -m 700 $0.closed; mkdir $0.closed/d; cd $0.closed/d; exec " + his + idle, ".closed/d: the process's user may not open it"},
		{"his, in a group that is not his there", "exec setpriv --reuid 1000 --regid 1000 --groups 6 " + idle, "is in group 6"},
		{"root's", "exec " + idle, "belongs to user 0"},
		{"root's, in his name", "exec setpriv --euid 1000 " + idle, "belongs to user 0"},
		{"his, with a child of another", "setpriv --reuid 33 --regid 33 --clear-groups sleep 1000 & until [ $(stat -c %u /proc/$!/) = 33 ]; do :; done; exec " + his + idle, "belongs to user 33"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := start(ctx, t, "host-a", "sh", "-c", "echo ready; cd /; exec >/dev/null 2>&1; "+tt.script, "$ASK") // the log is root's
			on(ctx, t, "host-a", "sh", "-c", fmt.Sprintf("until grep -qx sleep /proc/%d/comm; do :; done", p.PID))
			result, err := bed.Move(ctx, p, "host-b", "--user", "1000")
			if err != nil {
				t.Fatal(err)
			}
			r := result.Report
			refused := len(r.Blockers) > 0 && r.Blockers[0].Code == migrate.CodeNotAllowed && strings.Contains(r.Blockers[0].Detail, tt.refused)
			if tt.refused == "" && r.State != migrate.StateDone || tt.refused != "" && !refused {
				t.Errorf("%s: %s %v", r.State, r.Reason, r.Blockers)
			}
		})
	}
}
