package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// debianUnits adds Debian's unmodified units, with the journal and with data directories that are local to the host.
const debianUnits = `cd /run/systemd/system
	for unit in redis-server.service memcached.service nginx.service systemd-journald.service systemd-journald.socket systemd-journald-dev-log.socket; do
		cp /lib/systemd/system/$unit .
	done
	printf '[Unit]\nDefaultDependencies=no\n' >multi-user.target
	mkdir -p /etc/systemd/journald.conf.d; printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=no\n' >/etc/systemd/journald.conf.d/lab.conf
	rm -rf /etc/systemd/system/*
	mount -t tmpfs none /var/log; mount -t tmpfs none /var/lib/redis
	install -d -o redis -g adm /var/log/redis; install -d /var/log/nginx; chown redis: /var/lib/redis
	printf 'bind 0.0.0.0\nprotected-mode no\n' >>/etc/redis/redis.conf
	sed -i '/^-l /d' /etc/memcached.conf
	sed -i 's/^worker_processes .*/worker_processes 2;/' /etc/nginx/nginx.conf
	cat >/usr/local/bin/counter <<'END'
#!/bin/sh
` + counter + `
END
	chmod +x /usr/local/bin/counter
	cat >counter.service <<'END'
[Service]
ExecStartPre=sh -c 'echo start >>/run/commands'
ExecStart=/usr/local/bin/counter
ExecStopPost=sh -c 'echo stop >>/run/commands'
Environment=FILES=/tmp/count
PrivateTmp=yes
Restart=always
SuccessExitStatus=7
LimitNOFILE=777
[Install]
WantedBy=multi-user.target
END`

// bootUnits differs from boot as real hosts do: systemctl enable works, transient units survive a reload,
// and the PID namespace's own ns_last_pid is writable.
var bootUnits = strings.NewReplacer(
	"SYSTEMD_UNIT_PATH=/run/systemd/system", "SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator",
	"/nowhere", "/run/generators",
	": >/run/console;", "last=/proc/sys/kernel/ns_last_pid; mount --bind $last $last; mount -o remount,bind,rw $last; : >/run/console;",
).Replace(boot)

// unitLab starts a lab whose hosts run systemd, with the agents as its services. The hosts share /run/shared.
func unitLab(t *testing.T) site {
	t.Helper()
	testenv.Long(t)
	return startUnitLab(t)
}

// startUnitLab is unitLab for a test that also runs in the short tier.
func startUnitLab(t *testing.T) site {
	t.Helper()
	for _, program := range []string{"dpkg-deb", "/lib/systemd/systemd", "redis-server", "memcached", "nginx", "curl"} {
		need(t, program)
	}
	ctx := limit(t, 20*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true, Disk: t.TempDir()})
	dist, shared, hosts := distribution(ctx, t), t.TempDir(), make(map[string]container)
	for i, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", install+"\n"+shareKeys, "install", dist, "/usr", h.Name(), h.Address().String(), "/run/pagurus/second.sock")
		on(ctx, t, h.Name(), "sh", "-ec", units+"\n"+debianUnits, "units", bed.Bin, dist, "")
		on(ctx, t, h.Name(), "sh", "-ec", "mkdir /run/shared; mount --bind $0 /run/shared", shared)
		if err := h.Daemon("systemd").Run(ctx, "sh", "-ec", bootUnits, "boot", strconv.Itoa(1000+i*10_000)); err != nil {
			t.Fatal(err)
		}
		c := container{t, h}
		c.await(ctx, "systemctl is-active default.target")
		c.run(ctx, "systemctl start systemd-journald migrate-coordinator migrate-agent")
		hosts[h.Name()] = c
	}
	s := site{t, ctx, func(name, script string) (string, error) { return hosts[name].try(ctx, script) }}
	s.await("host-c", `test $(migratectl hosts --json | grep -c '"kernel": "[0-9]') = 3`)
	return s
}

// unitRuns checks that a unit is active on one host with a main process of that name, and inactive on the other.
func (s site) unitRuns(host, unit, program string) {
	s.t.Helper()
	const state = "systemctl show -P ActiveState %[1]s; cat /proc/$(systemctl show -P MainPID %[1]s)/comm 2>/dev/null || :; systemctl show -P DropInPaths %[1]s"
	if got := s.sh(host, fmt.Sprintf(state, unit)); got != "active\n"+program {
		s.t.Errorf("%s on %s: %q", unit, host, got)
	}
	if got := s.sh(opposite(host), fmt.Sprintf(state, unit)); got != "inactive" {
		s.t.Errorf("%s on %s: %q", unit, opposite(host), got)
	}
}

// sandbox returns the credentials, limits and root file system access of a unit's main process.
func (s site) sandbox(host, unit string) string {
	return s.sh(host, `cd /proc/$(systemctl show -P MainPID `+unit+`); grep -E '^(Uid|Gid|Cap|NoNewPrivs|Seccomp|Umask)' status
		cat limits uid_map cgroup; awk '$5 == "/" || $5 == "/etc" { print $5, substr($6, 1, 2) }' mountinfo`)
}

func TestUnits(t *testing.T) {
	s := unitLab(t)
	address := alongFault.Addr()
	s.sh("host-a", "migratectl address add --host host-a "+alongFault.String())
	along := " --with-address " + address.String()
	start := func(s site, unit, program string) (arrived func(to string)) {
		s.sh("host-a", "systemctl start "+unit)
		s.t.Cleanup(func() {
			for _, name := range []string{"host-a", "host-b"} {
				s.sh(name, "systemctl stop "+unit+"; ! systemctl is-failed "+unit)
			}
		})
		s.await("host-a", "grep -x "+program+" /proc/$(systemctl show -P MainPID "+unit+")/comm")
		return func(to string) { s.unitRuns(to, unit, program) }
	}
	s.run("fast path", func(s site) {
		arrived := start(s, "memcached", "memcached")
		reports := []migrate.Report{s.move("host-b", "--unit memcached"), s.move("host-a", "--unit memcached")}
		arrived("host-a")
		if !slices.ContainsFunc(reports, tookFastPath) { // the first may meet the server's start-up
			s.t.Errorf("no migration took the fast path: %+v", reports[1].FastPath)
		}
	})
	s.run("redis", func(s site) {
		arrived, before := start(s, "redis-server", "redis-server"), s.sandbox("host-a", "redis-server")
		s.serveRedis(netip.AddrPortFrom(address, 6379), "--unit redis-server"+along, func(to string) {
			arrived(to)
			if now := s.sandbox(to, "redis-server"); now != before {
				s.t.Errorf("the sandbox is\n%s\nwant\n%s", now, before)
			}
			s.sh(to, "redis-cli -e save")
		})
	})
	s.run("memcached", func(s site) {
		arrived := start(s, "memcached", "memcached")
		ask := fmt.Sprintf(`bash -c 'exec 3<>/dev/tcp/%v/11211; printf "%%squit\r\n" >&3; cat <&3' | grep %%s`, address)
		s.await("host-c", fmt.Sprintf(ask, `set k 0 0 5\r\nvalue\r\n`, "STORED"))
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit memcached"+along)
			arrived(to)
			s.sh("host-c", fmt.Sprintf(ask, `get k\r\n`, "value"))
		}
	})
	s.run("nginx", func(s site) {
		arrived := start(s, "nginx", "nginx")
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit nginx"+along)
			arrived(to)
			s.sh("host-c", fmt.Sprintf("curl -s --noproxy '*' -I http://%v/ | grep nginx", address))
			s.sh(to, "systemctl reload nginx")
		}
	})
	s.run("counter", func(s site) {
		start(s, "counter", "counter")
		const file = "/proc/$(systemctl show -P MainPID counter)/root/tmp/count"
		s.await("host-a", "test -s "+file)
		token := s.sh("host-a", "head -c 36 "+file)
		runs := func(s site, host string) {
			s.t.Helper()
			s.unitRuns(host, "counter", "counter")
			n := s.sh(host, "wc -l <"+file)
			s.await(host, "journalctl -o cat -u counter -t counter | grep -x '"+token+" '$(("+n+"+2))")
			s.sh(host, `awk '$1 != "`+token+`" || $2 != NR { print; exit 1 }' `+file)
			if got := s.sh("host-a", "cat /run/commands") + s.sh("host-b", "cat /run/commands 2>/dev/null || :"); got != "start" {
				s.t.Errorf("the unit's commands have run: %q", got)
			}
		}
		s.sh("host-b", "mkdir /run/systemd/system/counter.service.d; printf '[Service]\nNice=1\n' >/run/systemd/system/counter.service.d/nice.conf; systemctl daemon-reload")
		s.refused("--unit counter", migrate.CodeWorkload, "differ")
		s.sh("host-b", "rm -r /run/systemd/system/counter.service.d; systemctl daemon-reload")
		s.move("host-b", "--unit counter")
		runs(s, "host-b")
		s.move("host-a", "--unit counter")
		s.killAgents("--unit counter", killAgent(s), runs)
	})
	for _, mode := range []string{"truncate", "append"} {
		for _, place := range []string{"shared", "local"} {
			s.run("log "+mode+" "+place, func(s site) {
				unit := mode + "-" + place
				log := map[string]string{"shared": "/run/shared/", "local": "/srv/local/"}[place] + unit
				for _, name := range []string{"host-a", "host-b"} {
					s.sh(name, fmt.Sprintf(`printf '%%s\n' [Service] 'ExecStart=sh -c "echo out; echo err >&2; exec sleep 1000"' \
						StandardOutput=%[1]s:%[2]s.out StandardError=%[1]s:%[2]s.err >/run/systemd/system/%[3]s.service; systemctl daemon-reload`, mode, log, unit))
				}
				arrived := start(s, unit, "sleep")
				for _, to := range []string{"host-b", "host-a"} {
					s.move(to, "--unit "+unit)
					arrived(to)
					if got := s.sh(to, "cat "+log+".out "+log+".err"); got != "out\nerr" {
						s.t.Errorf("the logs on %s contain %q", to, got)
					}
				}
			})
		}
	}
	s.run("boot", func(s site) {
		start(s, "nginx", "nginx")
		s.sh("host-a", "systemctl enable nginx")
		var c migrate.Check
		s.ctl(&c, "check --from host-a --unit nginx")
		if !slices.ContainsFunc(c.Warnings, func(f migrate.Finding) bool { return strings.Contains(f.Hint, "--transfer-boot") }) {
			s.t.Errorf("no warning about the next boot: %+v", c)
		}
		s.move("host-b", "--unit nginx --transfer-boot")
		s.sh("host-b", "systemctl is-enabled nginx")
		s.sh("host-a", "! systemctl is-enabled nginx")
	})
	for _, host := range []string{"host-a", "host-b"} { // the agent must not restore the tables that its workers remove
		s.await(host, "tables=$(nft list tables); ! echo $tables | grep pagurus-hold")
	}
}
