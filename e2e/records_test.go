package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestLogRecords: a migration's id finds its story in the logs of both agents and the leader, each line of which a program can read.
func TestLogRecords(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 2*time.Minute)
	p := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "1MiB", "-ask", "$ASK")
	id := moved(ctx, t, p, "host-b").ID
	record := regexp.MustCompile(`^time=\S+ level=[A-Z]+ msg=(\S+)( [a-z_]+=("(\\.|[^"\\])*"|[^\s"]*))*\n$`)
	for _, tt := range []struct{ daemon, hosts, messages string }{
		{"agent", "host-a", "promised over"},
		{"agent", "host-b", "reserved prepared decision over"},
		{"coordinator", "host-a host-b host-c", "preflight decided moved"},
	} {
		for message := range strings.FieldsSeq(tt.messages) {
			err := testbed.Await(ctx, fmt.Sprintf("%q of %s in the %s's log of %s", message, id, tt.daemon, tt.hosts), func() (bool, error) {
				for name := range strings.FieldsSeq(tt.hosts) {
					log, err := os.ReadFile(host(t, name).Daemon(tt.daemon).Log())
					if err != nil {
						return false, err
					}
					for line := range strings.Lines(string(log)) {
						if m := record.FindStringSubmatch(line); m != nil && m[1] == message && strings.Contains(line, " migration="+id+" ") {
							return true, nil
						}
					}
				}
				return false, nil
			})
			if err != nil {
				t.Fatal(err, bed.Logs("host-a", "host-b", "host-c"))
			}
		}
	}
}
