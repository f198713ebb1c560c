package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// fenceAt cuts host-b off at a point of a migration to it, and fences it. Its agent is still held afterwards.
func (s site) fenceAt(point, flags string) (r migrate.Report) {
	s.t.Helper()
	s.sh("host-b", "printf "+point+" >/run/pagurus/hold")
	s.ctl(&r, "move --detach --from host-a --to host-b "+flags)
	s.await("host-b", "test ! -e /run/pagurus/hold; pgrep -x -r T migrate-agent")
	s.until("the migration to wait for host-b", func() bool {
		s.ctl(&r, "show "+r.ID)
		return slices.Contains(r.Awaits, "host-b")
	})
	s.sh("host-c", "migratectl fence host-b --yes")
	if r = s.settled(r.ID); r.State != migrate.StateReverted || !strings.Contains(r.Reason, "may have run the process") {
		s.t.Fatalf("the migration is %s: %s", r.State, r.Reason)
	}
	return r
}

func (s site) awaitFencedCopies(n int) {
	s.t.Helper()
	s.await("host-c", fmt.Sprintf(`curl -fsS --unix-socket %s http://agent/metrics | grep -x 'pagurus_fenced_copies{host="host-b"} %d'
		test $(migratectl status | grep -c '^ALARM: host-b') = %[2]d`, lab.AgentSocket, n))
}

func TestFencedHostReturns(t *testing.T) {
	need(t, "curl")
	s := containerLab(t, "podman", "")
	restart := func(s site) {
		if err := host(s.t, "host-b").Daemon("agent").Kill(s.ctx); err != nil {
			s.t.Fatal(err)
		}
		s.await("host-c", "migratectl ps --host host-b")
	}
	resume := func(s site) { s.sh("host-b", "pkill -CONT -x migrate-agent") }
	const running, forgotten = "pgrep -xf 'sleep 1003'", `test -z "$(ls /run/pagurus/migrations)"`
	for _, w := range []struct{ name, start, stop string }{
		{"process", "cd /; setsid sleep 1003 </dev/null >/dev/null 2>&1 & echo $!", "pkill -xf 'sleep 1003'"},
		{"container", runImage + "--name idle localhost/test sleep 1003 >/dev/null; echo --container idle", "/run/rt rm -f -t 0 idle"},
	} {
		for name, comeBack := range map[string]func(site){"same agent": resume, "new agent": restart} {
			s.run(w.name+" that ran, "+name, func(s site) {
				r := s.fenceAt("ran", s.sh("host-a", w.start))
				comeBack(s)
				s.awaitFencedCopies(1)
				s.sh("host-c", "migratectl status | grep -w 'PID "+s.sh("host-b", running)+"'")
				for name, daemon := range map[string]string{"host-a": "coordinator", "host-b": "agent"} {
					s.await(name, "grep ALARM "+host(s.t, name).Daemon(daemon).Log()+" | grep "+r.ID)
				}
				restart(s)
				s.await("host-b", "test $(grep ALARM "+host(s.t, "host-b").Daemon("agent").Log()+" | grep -c "+r.ID+") = 2")
				s.awaitFencedCopies(1)
				s.sh("host-b", w.stop)
				s.awaitFencedCopies(0)
				s.sh("host-a", running+"; "+w.stop)
			})
		}
		s.run(w.name+" that is still frozen", func(s site) {
			s.fenceAt("announced", s.sh("host-a", w.start))
			restart(s)
			s.await("host-b", forgotten+"; ! "+running)
			s.awaitFencedCopies(0)
			s.sh("host-a", running+"; "+w.stop)
		})
	}
}

func TestFencedUnitIsRestarted(t *testing.T) {
	servicesLab(t).run("alarm", func(s site) {
		s.install("idle.service\n[Service]\nDynamicUser=yes\n" + sleeps)
		s.sh("host-a", "systemctl start idle")
		s.fenceAt("ran", "--unit idle")
		for _, start := range []string{"pkill -CONT -x migrate-agent", "systemctl start idle"} {
			s.sh("host-b", start)
			s.awaitFencedCopies(1)
			s.sh("host-b", "systemctl stop idle")
			s.awaitFencedCopies(0)
		}
		s.activeOn("host-a", "idle")
	})
}
