package e2e

import (
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// These tests give the short tier one real migration of each kind of workload, there and back.

func tookFastPath(r migrate.Report) bool { return r.FastPath.Proven > 0 && r.FastPath.Dumped == 0 }

// redisTakesFastPath migrates the Redis on host-a, with a key that exists only in its memory.
func (s site) redisTakesFastPath(flags string, arrived func(to string)) {
	s.t.Helper()
	s.await("host-a", "redis-cli -e set unsaved yes")
	var r migrate.Report
	for _, to := range []string{"host-b", "host-a"} {
		r = s.move(to, flags)
		s.want(to, "redis-cli get unsaved", "yes")
		s.sh(opposite(to), "! redis-cli ping")
		arrived(to)
	}
	if !tookFastPath(r) { // the first migration may meet the server's start-up
		s.t.Errorf("the migration did not take the fast path: %+v", r.FastPath)
	}
}

func TestProcessFastPath(t *testing.T) {
	need(t, redisProgram)
	ctx := limit(t, time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, Coordinators: 1})
	s := labSite(ctx, t)
	s.redisTakesFastPath(s.sh("host-a", "cd /; setsid redis-server --save '' </dev/null >/dev/null 2>&1 & echo $!"), func(string) {})
}

func TestContainerFastPath(t *testing.T) {
	need(t, redisProgram)
	s := stack{runtime: "runc"}.start(t, redisProgram)
	s.onBoth(`cd /srv/local/runc; runc spec
		jq '.process |= (.terminal = false | .args = ["redis-server", "--save", ""]) | .linux.namespaces -= [{type: "network"}]' config.json >new
		mv new config.json`)
	s.sh("host-a", "runc run -d -b /srv/local/runc redis </dev/null >/dev/null 2>&1; runc exec redis sh -c 'echo kept >/dev/shm/file'")
	s.redisTakesFastPath("--container redis", func(to string) {
		s.want(to, "runc exec redis cat /proc/1/comm /dev/shm/file", "redis-server\nkept")
		s.want(opposite(to), "runc list -q", "")
	})
}

func TestUnitFastPath(t *testing.T) {
	s := startUnitLab(t)
	s.sh("host-a", "systemctl start redis-server; redis-cli -e set saved yes; redis-cli -e save")
	s.redisTakesFastPath("--unit redis-server", func(to string) {
		s.unitRuns(to, "redis-server", "redis-server")
		s.sh(to, "grep -q saved /var/lib/redis/dump.rdb")
	})
	s.want("host-a", "systemctl restart redis-server; redis-cli get saved", "yes")
}
