package e2e

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// prints runs migratectl on host-a, checks its exit code and output, and returns the output.
func (s site) prints(args string, code int, want ...string) string {
	s.t.Helper()
	out := s.sh("host-a", "set +e; { migratectl "+args+" 2>&1; echo exit code $?; } | cat")
	if s.t.Logf("$ migratectl %s\n%s", args, out); !strings.HasSuffix(out, fmt.Sprint("exit code ", code)) {
		s.t.Fatalf("want exit code %d%s", code, bed.Logs("host-a"))
	}
	for _, text := range want {
		if !strings.Contains(out, text) {
			s.t.Errorf("the output lacks %q", text)
		}
	}
	return out
}

// hintIn returns the part of an output that the group of a pattern matches.
func hintIn(t *testing.T, out, pattern string) string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if found == nil {
		t.Fatalf("the output has no hint that matches %s", pattern)
	}
	return found[1]
}

// TestDrainWithSystemd drains a host with a unit, a container and a plain process, from a script on that host.
func TestDrainWithSystemd(t *testing.T) {
	testenv.Long(t)
	need(t, "dockerd")
	s := systemdContainerLab(t, "docker")
	const (
		drain = "drain host-a --to host-b --unit redis-server --container web --carry-directory /var/lib/redis --wait"
		fetch = "curl -sf --noproxy '*' http://10.77.0.101:8080/passwd"
		redis = "redis-cli -e -h 10.77.0.100 "
	)
	for i := range 3 {
		s.sh("host-a", fmt.Sprintf("migratectl address add 10.77.0.10%d/24 --host host-a", i))
	}
	s.sh("host-a", `echo bind 10.77.0.100 >>/etc/redis/redis.conf; systemctl enable --now redis-server; systemctl start counter
		systemd-run --scope --unit session-7 setpriv --bounding-set -sys_module setsid /usr/local/bin/workload memory -ask /run/ask -size 4MiB -threads 1 -rate 200 -echo 10.77.0.102:7352 </dev/null >/dev/null 2>&1 &
		`+runImage+"--name web --restart always -p 8080:80 localhost/test httpd -f -h /etc")
	s.await("host-c", redis+"set key value; "+redis+"save")
	s.await("host-a", "ss -ltn | grep 10.77.0.102:7352")
	clients := dialAll(s.ctx, t, netip.MustParseAddrPort("10.77.0.102:7352"), 2)
	allOn := func(s site, host string) {
		s.t.Helper()
		s.sh("host-c", fetch+"; "+redis+"get key | grep value")
		s.unitRuns(host, "redis-server", "redis-server")
		s.sh(host, "systemctl is-enabled redis-server; test -s /var/lib/redis/dump.rdb; /run/rt ps | grep -w web; test $(ip address | grep -c 10.77.0.10[012]/) = 3")
		s.sh(opposite(host), "! systemctl is-enabled redis-server")
	}

	out := s.prints("drain host-a --dry-run", 2, "would move 1 of 4 trees", "use --unit redis-server.service", "use --container web", "with service address 10.77.0.102")
	if strings.Contains(out, "journald") || strings.Contains(out, "dockerd") {
		t.Error("it lists the base system")
	}
	mustServe(t, clients, func() {
		out = s.prints(drain, 2, "3 moved, 1 staying", "use --unit counter.service")
		allOn(s, "host-b")
		s.sh("host-a", hintIn(t, out, `(migratectl policy set .* --restartable)`))
		s.prints(drain, 0, "restartable workloads: unit counter.service", "host-a is safe to reboot")
	})

	// Boot must start no second copy.
	s.sh("host-a", "systemctl enable redis-server; /run/rt create --name web --restart always localhost/test true")
	out = s.prints(drain, 2, "unit redis-server.service has left host-a", "container web has left host-a")
	s.sh("host-a", hintIn(t, out, `run "(systemctl .*)"`)+"; /run/rt "+hintIn(t, out, `run "docker (.*)"`))
	s.prints(drain, 0)

	// The coordinators restart, and the agent joins late.
	for _, name := range []string{"host-a", "host-b", "host-c"} {
		s.sh(name, "systemctl stop migrate-coordinator")
	}
	s.sh("host-a", "/run/rt rm web; systemctl stop migrate-agent; setsid sh -c 'sleep 5; systemctl start migrate-agent' </dev/null >/dev/null 2>&1 &")
	for _, name := range []string{"host-a", "host-b", "host-c"} {
		s.sh(name, "systemctl start --no-block migrate-coordinator")
	}
	mustServe(t, clients, func() {
		if out := s.sh("host-b", "migratectl undrain host-a --move-back --patience 1m"); strings.Count(out, "moved back") != 3 {
			t.Errorf("undrain: %s", out)
		}
	})
	allOn(s, "host-a")
	s.prints(strings.NewReplacer("host-a", "host-b", "host-b", "host-a").Replace(drain), 0, "host-b is safe to reboot")
	s.prints("undrain host-b --move-back", 0)

	// A container that leaves by a move needs the address that it leaves behind.
	s.sh("host-a", "migratectl policy set others --command 'workload|redis' --restartable; migratectl address add 10.77.0.103/24 --host host-a")
	s.prints("move --container web --to host-b --with-address 10.77.0.101", 0, "--with-address 10.77.0.103")
	out = s.prints("drain host-a", 2, "service address 10.77.0.103 is still on host-a")
	s.sh("host-a", hintIn(t, out, `run "(migratectl address rm [^"]*)"`))
	s.await("host-c", strings.Replace(fetch, ".101", ".103", 1))
	s.prints("drain host-a", 0, "host-a is safe to reboot")
}
