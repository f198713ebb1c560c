package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestServiceModes covers post-copy and --with for units.
func TestServiceModes(t *testing.T) {
	s := servicesLab(t)
	s.onBoth("echo 'enable-debug-command yes' >>/etc/redis/redis.conf")
	startRedis := func(s site) (digest string) {
		s.t.Cleanup(func() { s.onBoth("systemctl stop redis-server; rm -f /var/lib/redis/*") })
		return s.sh("host-a", "systemctl start redis-server; redis-cli debug populate 20000 key 1000 >/dev/null; redis-cli debug digest")
	}
	s.run("post-copy", func(s site) {
		digest := startRedis(s)
		s.move("host-b", "--unit redis-server --mode post-copy --rehearse")
		if r := s.move("host-b", "--unit redis-server --mode post-copy"); !slices.ContainsFunc(r.Rounds, func(round migrate.Round) bool { return round.PostCopy && round.Pages > 0 }) {
			s.t.Errorf("no page was left to post-copy: %+v", r.Rounds)
		}
		s.activeOn("host-b", "redis-server")
		s.want("host-b", "redis-cli debug digest", digest)
		s.move("host-a", "--unit redis-server --mode hybrid")
		s.killAgents("--unit redis-server --mode post-copy", killAgent(s), func(s site, name string) {
			s.activeOn(name, "redis-server")
			s.want(name, "redis-cli debug digest; systemctl show -P NRestarts redis-server", digest+"\n0")
		})
	})
	s.run("with a process", func(s site) {
		startRedis(s)
		s.sh("host-a", "systemd-run --scope --uid nobody setsid -f redis-cli -r -1 -i 0.05 incr n </dev/null >/dev/null 2>&1")
		defer s.onBoth("pkill -x redis-cli || :")
		s.await("host-a", "test $(redis-cli incrby n 0) -gt 0")
		client := s.sh("host-a", "pgrep -x redis-cli")
		blockers := s.refusal("--unit redis-server")
		s.sh("host-c", commandIn(s.t, blockers[0]))
		runs := func(s site, name string) {
			s.t.Helper()
			s.activeOn(name, "redis-server")
			s.await(name, fmt.Sprintf("test $(redis-cli get n) -gt %s", s.sh(name, "redis-cli get n")))
			s.sh(name, fmt.Sprintf("! grep redis-server /proc/%[1]s/cgroup; test /proc/%[1]s/ns/user -ef /proc/1/ns/user; test /proc/%[1]s/root/tmp -ef /tmp", client))
			s.sh(opposite(name), "! pgrep -x redis-cli")
		}
		runs(s, "host-b")
		s.move("host-a", "--unit redis-server --mode hybrid --with "+client)
		s.killAgents("--unit redis-server --with "+client, killAgent(s), runs)
	})
	s.run("with a unit", func(s site) {
		s.install("client.service\n[Unit]\nRequires=redis-server.service\nAfter=redis-server.service\n" +
			"[Service]\nUser=nobody\nPrivateTmp=yes\nStateDirectory=client\nRestart=always\nExecStart=stdbuf -oL redis-cli -r -1 -i 0.05 incr n")
		startRedis(s)
		client := s.sh("host-a", "systemctl start client; echo data >/var/lib/client/file; systemctl show -P MainPID client")
		s.await("host-a", "test $(redis-cli incrby n 0) -gt 0")
		s.sh("host-a", "touch /proc/"+client+"/root/tmp/file")
		flags := "--unit redis-server --with " + client
		if b := s.refusal(flags); !strings.Contains(b[0].Detail, "/tmp/file") {
			s.t.Errorf("blockers: %v", b)
		}
		s.sh("host-a", "rm /proc/"+client+"/root/tmp/file")
		runs := func(s site, name string) {
			s.t.Helper()
			s.activeOn(name, "redis-server", "client")
			s.want(name, "systemctl show -P MainPID client; cat /var/lib/client/file; grep -o '[a-z]*.service$' /proc/"+client+"/cgroup | uniq", client+"\ndata\nclient.service")
			s.await(name, "journalctl -o cat -u client | grep -x $(("+s.sh(name, "redis-cli get n")+" + 2))")
		}
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, flags)
			runs(s, to)
		}
		s.killAgents(flags, killAgent(s), runs)
	})
}
