package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestServiceTies covers what ties a unit to its host, and units that are more than one tree.
func TestServiceTies(t *testing.T) {
	s := servicesLab(t)
	s.run("no main process", noMainProcess)
	s.run("identity", hostIdentity)
	s.run("one refusal", oneRefusal)
	s.run("read-only data", readOnlyData)
	s.run("empty namespaces", emptyNamespaces)
	s.run("local server", localServer)
}

const unprivileged = "\n[Service]\nUser=nobody\n"

func noMainProcess(s site) {
	const daemons = "ExecStart=sh -c 'setsid sleep 1001 & setsid sleep 1002 & sleep 1003 &'\nExecReload=true"
	for _, kind := range []string{"Type=forking\nGuessMainPID=no\n", "Type=oneshot\nRemainAfterExit=yes\n"} {
		s.install("trio.service"+unprivileged+kind+daemons, "first.service"+unprivileged+"PrivateTmp=yes\n"+sleeps)
		const state = "systemctl reload trio; systemctl show -p MainPID,ActiveState trio; sort /sys/fs/cgroup/system.slice/trio.service/cgroup.procs"
		before := s.sh("host-a", "systemctl start trio; "+state)
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit trio")
			s.want(to, state, before)
			s.sh(opposite(to), "! pgrep -x sleep")
		}
		s.sh("host-a", "systemctl start first")
		leader := s.sh("host-a", "pgrep -xf 'sleep 1001'")
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit first --with "+leader)
			s.want(to, state, before)
		}
		s.sh("host-a", "systemctl stop first; pkill -xf 'sleep 1001'; systemctl reload trio; pgrep -xf 'sleep 1002'; systemctl stop trio; ! pgrep -x sleep")
	}
}

func hostIdentity(s site) {
	const counts = "StateDirectory=%N\nEnvironmentFile=-/etc/default/%N\nExecStartPre=sh -c 'echo >>/var/lib/%N/$${NODE:-$$(@)}.db'\n" + sleeps
	for unit, command := range map[string]string{"byname": "hostname", "byid": "cat /etc/machine-id"} {
		s.run(unit, func(s site) {
			s.install(unit + ".service" + unprivileged + strings.Replace(counts, "@", command, 1))
			value := s.sh("host-a", "systemctl start "+unit+"; "+command)
			s.refused("--unit "+unit+" --accept degraded", migrate.CodeHostName, value+".db")
			s.move("host-b", "--unit "+unit+" --accept host-name --rehearse")
			s.onBoth("echo NODE=" + value + " >/etc/default/" + unit)
			s.move("host-b", "--unit "+unit)
			s.want("host-b", "systemctl restart "+unit+"; wc -l </var/lib/"+unit+"/"+value+".db", "2")
		})
	}
	s.install("member.service" + unprivileged + "Environment=NAME=%H\n" + sleeps)
	s.sh("host-a", "systemctl start member")
	s.refused("--unit member", migrate.CodeHostName, "specifier %H")
	s.onBoth(commandIn(s.t, s.refusal("--unit member")[0]))
	s.move("host-b", "--unit member")
}

// oneRefusal has a blocker of each stage: the unit, its storage plan, its processes, and the destination's data and files.
func oneRefusal(s site) {
	s.install("peer.service"+unprivileged+"ExecStart=busybox nc -ll -p 7100 -e cat",
		"many.service"+unprivileged+"RuntimeMaxSec=1d\nStateDirectory=many\nExecStart=bash -c 'exec sleep 1000 3</etc/many.key 5</etc/hosts 4<>/dev/tcp/127.0.0.1/7100'")
	s.onBoth("install -d -o nobody /var/lib/many /srv/local/uploads; hostname | tee /var/lib/many/db /srv/local/uploads/a /etc/many.key /etc/many.conf")
	s.onBoth("mkdir /etc/many /srv/local/site; echo root /srv/local/site >/etc/many/site; hostname | tee /etc/many/stash /srv/local/site/index")
	s.onBoth("echo 127.0.1.1 $(hostname) >>/etc/hosts")
	defer s.onBoth("rm -rf /srv/local/uploads* /srv/local/site* /var/lib/many.old*")
	s.await("host-a", "systemctl start peer many; ss -Htn dport 7100 | grep ESTAB")
	out, _ := s.exec("host-c", "migratectl check --unit many --from host-a --to host-b")
	command := out[strings.LastIndex(out, "\n")+1:]
	for _, flag := range []string{"--accept workload", "--carry-directory /srv/local/uploads", "--with ", "--set-aside", "--carry-directory /etc/many.key", "--carry-directory /srv/local/site"} {
		if !strings.Contains(command, flag) {
			s.t.Fatalf("the command lacks %s:\n%s", flag, out)
		}
	}
	if out := s.sh("host-c", command); !strings.Contains(out, "different there: /etc/many.conf") {
		s.t.Errorf("no warning of the configuration:\n%s", out)
	}
	s.want("host-b", "sort -u /var/lib/many/db /srv/local/uploads/a /etc/many.key /etc/many/stash /srv/local/site/index", "host-a")
	s.want("host-b", "tail -n 1 /etc/hosts", "127.0.1.1 host-b")
}

// readOnlyData carries directories that the unit's mounts protect. The destination has its own keys, and lacks the site.
func readOnlyData(s site) {
	s.install("sealed.service" + unprivileged + "ProtectSystem=strict\nExecStart=sh -c 'cd /etc/sealed; exec sleep 1000 3<stash'")
	s.onBoth("mkdir /etc/sealed; echo root /srv/local/pages >/etc/sealed/site; hostname >/etc/sealed/stash")
	defer s.onBoth("rm -rf /srv/local/pages")
	s.await("host-a", "mkdir -p /srv/local/pages; hostname >/srv/local/pages/index; systemctl start sealed; pgrep -x sleep")
	out, _ := s.exec("host-c", "migratectl check --unit sealed --from host-a --to host-b")
	s.sh("host-c", out[strings.LastIndex(out, "\n")+1:])
	const seen = "cd /proc/$(pgrep -x sleep); touch cwd/new fd/3 2>&1 | grep -c Read-only; sort -u fd/3 cwd/stash /etc/sealed/stash root/srv/local/pages/index"
	s.want("host-b", seen, "2\nhost-a")
	s.want("host-b", "cat /etc/sealed.old-*/stash; echo new | tee /etc/sealed/stash >/srv/local/pages/index", "host-b")
	s.move("host-a", "--unit sealed")
	s.want("host-a", seen, "2\nnew")
}

func emptyNamespaces(s site) {
	s.install("jail.service\n[Service]\nProtectSystem=strict\nProtectHome=yes\nExecStart=sh -c 'unshare -i sh -c \"unshare -n sleep 1001; :\" & unshare -in sleep 1002; :'")
	s.await("host-a", "systemctl start jail; test $(pgrep -cx sleep) = 2")
	const sharing = `for pid in 1 $(sort /sys/fs/cgroup/system.slice/jail.service/cgroup.procs); do readlink /proc/$pid/ns/ipc /proc/$pid/ns/net; done |
		awk '!($0 in n) { n[$0] = NR } { print n[$0] }'`
	before := s.sh("host-a", sharing)
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, "--unit jail --verify")
		s.want(to, sharing, before)
	}
	const inside = "nsenter -i -n -t $(pgrep -xf 'sleep 1002') "
	for _, c := range [][3]string{
		{"ip link set lo up", "ip link set lo down", "the interface lo"},
		{"ipcmk -S 1", "ipcrm -a", "System V objects"},
		{"unshare -m sh -c 'mount -t mqueue none /mnt; touch /mnt/q'", "true", "POSIX message queues"},
	} {
		s.sh("host-a", inside+c[0])
		s.refused("--unit jail", migrate.CodeNamespace, c[2])
		s.sh("host-a", inside+c[1])
	}
}

// localServer drains a client that is not connected to its server, and whose clocks are those of another host.
func localServer(s site) {
	const ticks = `ExecStart=unshare -T --monotonic 500000 --boottime 600000 setpriv --reuid nobody python3 -c "import signal; signal.alarm(1000); signal.pause()"`
	s.install("backend.service"+unprivileged+"ExecStart=busybox httpd -f -p 127.0.0.1:7200",
		"front.service\n[Service]\nProtectSystem=strict\n"+ticks)
	s.onBoth("echo upstream localhost:7200 >/etc/front.conf")
	s.await("host-a", "systemctl start backend; systemctl start front; ss -Htln sport 7200 | grep LISTEN; pgrep -x python3")
	for unit, text := range map[string]string{"backend": "127.0.0.1:7200", "front": "port 7200"} {
		var c migrate.Check
		if s.ctl(&c, "check --from host-a --unit "+unit); !slices.ContainsFunc(c.Warnings, func(f migrate.Finding) bool {
			return f.Code == migrate.CodeLocalListener && strings.Contains(f.Detail, text)
		}) {
			s.t.Errorf("no warning of %s: %v", text, c.Warnings)
		}
	}
	const skew = `cat $(systemctl show -P MainPID backend front | sed -n 's,.\+,/proc/&/timens_offsets,p') | awk '{ s[$1] = $2 * 1e9 + $3 - s[$1] } END { printf "%.0f %.0f", s["monotonic"], s["boottime"] }'`
	before := s.sh("host-a", skew)
	var d migrate.Drain
	if code, stderr := s.ctl(&d, "drain host-a --unit backend --unit front"); code != 0 || d.Migrations != 1 {
		s.t.Fatalf("exit code %d after %d migrations: %s%v", code, d.Migrations, stderr, d.Trees)
	}
	s.want("host-b", skew, before)
	s.sh("host-b", "systemctl restart backend front")
	s.await("host-b", "pgrep -x python3")
	before = s.sh("host-b", skew)
	s.sh("host-c", "migratectl undrain host-a --move-back")
	s.want("host-a", skew, before)
}
