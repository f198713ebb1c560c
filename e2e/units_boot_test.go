package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// commandIn returns the command that a hint quotes.
func commandIn(t *testing.T, f migrate.Finding) string {
	t.Helper()
	parts := strings.Split(f.Hint, "`")
	if len(parts) < 3 {
		t.Fatalf("no command in %v", f)
	}
	return parts[1]
}

// soleHint checks that a process of host-a has exactly one blocker, and returns the command in its hint.
func (s site) soleHint(pid, flags string) string {
	s.t.Helper()
	var c migrate.Check
	var r migrate.Report
	s.ctl(&c, "check --from host-a --to host-b "+pid+flags)
	s.ctl(&r, "move --from host-a --to host-b "+pid+flags)
	if len(c.Blockers) != 1 || !slices.Equal(c.Blockers, r.Blockers) {
		s.t.Fatalf("want the same single blocker: check has %v, and move has %v", c.Blockers, r.Blockers)
	}
	return commandIn(s.t, c.Blockers[0])
}

// TestUnitOperations covers what surrounds a unit's migration: hints, a slow systemd, and a reboot.
func TestUnitOperations(t *testing.T) {
	s := unitLab(t)
	address, both := alongFault.Addr().String(), []string{"host-a", "host-b"}
	s.sh("host-a", "migratectl address add --host host-a "+alongFault.String())
	stop := func(s site, unit string) {
		for _, name := range both {
			s.sh(name, "systemctl stop "+unit)
		}
	}

	s.run("hint for the main process", func(s site) {
		defer stop(s, "redis-server")
		pid := s.sh("host-a", "systemctl start redis-server; systemctl show -P MainPID redis-server")
		command := s.soleHint(pid, " --with-address "+address)
		if want := "migratectl move --unit redis-server.service --with-address " + address + " --from host-a --to host-b"; command != want {
			s.t.Errorf("got %q, want %q", command, want)
		}
		var r migrate.Report
		s.ctl(&r, "move --from host-a --to host-b --rehearse --bandwidth 1Gbps --max-downtime 2s --compress s2 --auto-converge "+pid)
		s.sh("host-c", commandIn(s.t, r.Blockers[0]))
		s.unitRuns("host-a", "redis-server", "redis-server")
		s.sh("host-c", command)
		s.unitRuns("host-b", "redis-server", "redis-server")
		s.move("host-a", "--unit redis-server --with-address "+address)
	})
	s.run("hint for a worker", func(s site) {
		defer stop(s, "nginx")
		s.sh("host-a", "systemctl start nginx")
		const worker = "pgrep -of -P $(systemctl show -P MainPID nginx) worker"
		s.await("host-a", worker)
		s.sh("host-c", s.soleHint(s.sh("host-a", worker), ""))
		s.unitRuns("host-b", "nginx", "nginx")
	})
	s.run("job in a service's cgroup", func(s site) {
		defer s.sh("host-a", "systemctl stop jobs")
		s.sh("host-a", `printf '%s\n' [Service] 'ExecStart=sh -c "setsid -f sleep 1001; exec tail -f /dev/null"' StandardOutput=null >/run/systemd/system/jobs.service
			systemctl daemon-reload; systemctl start jobs`)
		s.await("host-a", "pgrep -xf 'sleep 1001'")
		pid := s.sh("host-a", "pgrep -xf 'sleep 1001'")
		s.move("host-b", pid)
		s.sh("host-b", "kill "+pid)
	})
	s.run("slow and failing systemctl", func(s site) {
		defer stop(s, "memcached")
		s.sh("host-a", "systemctl start memcached")
		replace := func(script string) {
			s.sh("host-a", `printf '#!/bin/sh\n%s\n' '`+script+`' >/usr/local/bin/systemctl; chmod +x /usr/local/bin/systemctl`)
		}
		defer s.sh("host-a", "rm /usr/local/bin/systemctl")
		replace("echo no bus >&2; exit 1")
		s.refused("--unit memcached", migrate.CodeWorkload, "no bus")
		replace(`sleep 2.5; exec /usr/bin/systemctl "$@"`)
		s.sh("host-c", "migratectl ps | grep unit/memcached.service; migratectl move --from host-a --to host-b --unit memcached")
		s.unitRuns("host-b", "memcached", "memcached")
	})
	s.run("starting agent", func(s site) {
		s.sh("host-b", "systemctl restart migrate-agent; test -S /run/pagurus/agent.sock; systemctl show -P StatusText migrate-agent | grep -x Ready")
		s.sh("host-b", `printf '[Service]\nExecStartPre=sh -c "until rm /run/go; do sleep 0.1; done"\n' >/run/systemd/system/migrate-.service.d/slow.conf
			systemctl stop migrate-agent; systemctl daemon-reload; systemctl start --no-block migrate-agent
			migratectl hosts --patience 1ms 2>&1 | grep 'agent is starting'
			migratectl doctor --patience 1ms | grep '^warning.*agent is starting'
			migratectl hosts 2>&1 | { grep -m1 'Waiting.*starting'; touch /run/go; grep host-b; }
			rm /run/systemd/system/migrate-.service.d/slow.conf; systemctl daemon-reload`)
	})
	s.run("waiting for an address", func(s site) {
		for _, name := range both {
			s.sh(name, "echo bind "+address+" >>/etc/redis/redis.conf; systemctl enable redis-server")
		}
		s.sh("host-a", "systemctl start redis-server")
		warning := func() (found []migrate.Finding) {
			var c migrate.Check
			s.ctl(&c, "check --from host-a --unit redis-server")
			return slices.DeleteFunc(c.Warnings, func(f migrate.Finding) bool { return !strings.Contains(f.Hint, "address wait") })
		}
		found := warning()
		if len(found) != 1 {
			s.t.Fatalf("want one warning about the address, got %v", found)
		}
		for _, name := range both {
			s.sh(name, commandIn(s.t, found[0])+"; sed -i 's/--unit/--timeout 5s &/' /etc/systemd/system/redis-server.service.d/*; systemctl daemon-reload")
		}
		if found := warning(); len(found) != 0 {
			s.t.Errorf("after following the hint: %v", found)
		}
		is := func(name, want string) {
			s.t.Helper()
			if got := s.sh(name, "echo $(systemctl show -P ActiveState redis-server) $(systemctl show -P NRestarts redis-server)"); got != want+" 0" {
				s.t.Errorf("on %s the unit's state and restarts are %q, want %s", name, got, want)
			}
		}
		s.sh("host-b", "systemctl start redis-server; migratectl address wait "+address+" 2>&1 | grep 'belongs to host-a, not'")
		is("host-b", "inactive")
		s.move("host-b", "--unit redis-server")
		s.move("host-a", "--unit redis-server")

		// Both hosts lose what a reboot would clear, and start the unit while no coordinator runs.
		coordinators := func(verb string) {
			for _, name := range []string{"host-a", "host-b", "host-c"} {
				s.sh(name, "systemctl "+verb+" migrate-coordinator")
			}
		}
		coordinators("stop")
		for _, name := range both {
			s.sh(name, fmt.Sprintf(`systemctl stop redis-server migrate-agent; rm -f /run/pagurus/addresses.json; ip address flush to %s
				systemctl start migrate-agent; systemctl start redis-server; systemctl is-active pagurus-wait-redis-server`, address))
			is(name, "inactive")
			s.await(name, "journalctl -u redis-server | grep 'no coordinator has confirmed'")
		}
		coordinators("start")
		s.sh("host-a", "migratectl address ls")
		s.await("host-a", "systemctl is-active redis-server")
		s.await("host-b", "! systemctl is-active pagurus-wait-redis-server")
		is("host-a", "active")
		is("host-b", "inactive")
		s.move("host-b", "--unit redis-server")
		s.sh("host-c", "redis-cli -e -h "+address+" ping")
		is("host-a", "inactive")
	})
}
