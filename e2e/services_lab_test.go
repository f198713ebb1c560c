package e2e

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// installServices gives a host its own /etc, /usr and /var, and a unit directory with ours and Debian's unmodified server units.
// $2 may be a layer of package-layer.sh.
const installServices = `for dir in /etc /usr /var; do
		mkdir -p /srv/local/upper$dir /srv/local/work$dir
		mount -t overlay -o lowerdir=${2:+$2$dir:}$dir,upperdir=/srv/local/upper$dir,workdir=/srv/local/work$dir overlay $dir
	done
	cp $0/migratectl $0/migrate-agent $0/migrate-coordinator $0/workload /usr/local/bin
	rm -rf /etc/systemd/system/* /etc/systemd/system.conf* /etc/pagurus /var/lib/pagurus-* /usr/sbin/policy-rc.d /etc/cron.d/* /etc/crontab /var/spool/cron/crontabs/*
	printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=no\n' >/etc/systemd/journald.conf
	mkdir -p /usr/local/lib/units /usr/local/lib/generators; cp /lib/systemd/system-generators/postgresql-generator /usr/local/lib/generators
	cp $1/migrate-*.service /usr/local/lib/units; cp $1/sysusers.conf /usr/lib/sysusers.d/pagurus.conf
	cd /lib/systemd/system
	cp systemd-journald.service systemd-journald.socket systemd-journald-dev-log.socket redis-server.service postgresql.service postgresql@.service \
		mariadb.service nginx.service apache2.service haproxy.service php*-fpm.service cron.service /usr/local/lib/units
	cd /usr/local/lib/units
	for target in sysinit basic sockets timers paths multi-user; do printf '[Unit]\nDefaultDependencies=no\n' >$target.target; done
	printf '[Unit]\nWants=systemd-journald.service systemd-journald-dev-log.socket\nAfter=systemd-journald-dev-log.socket\n' >>sysinit.target
	printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' >default.target
	for key in Wants After; do echo $key=sysinit.target sockets.target timers.target paths.target multi-user.target >>default.target; done`

// installLayer follows installServices. It adds the units and init scripts of the layer, none of them enabled.
const installLayer = `cp -a $2/usr/lib/systemd/system/. .; rm -rf *.wants /etc/rc?.d/*
	for unit in dbus.service dbus.socket epmd.service epmd.socket memcached.service mosquitto.service rsync.service ssh.service syslog.socket; do
		[ ! -e /lib/systemd/system/$unit ] || cp /lib/systemd/system/$unit .
	done
	echo Wants=dbus.service >>multi-user.target
	for target in network network-online; do printf '[Unit]\nDefaultDependencies=no\n' >$target.target; done
	for file in /etc/init.d/*; do [ -e $2$file ] || rm $file; done
	for file in /lib/systemd/system-generators/systemd-sysv-generator $2/usr/lib/systemd/system-generators/*; do
		[ ! -e $file ] || cp $file /usr/local/lib/generators
	done
	printf '127.0.0.1 localhost\n127.0.1.1 %s.lab.test %s\n10.77.0.3 client.lab.test\n' $(hostname) $(hostname) >/etc/hosts
	cd /srv/local; cp -a $2/srv srv; mkdir srv/local home; mkdir -m 700 root
	for dir in home root srv; do mount --bind $dir /$dir; done`

// packageLayer installs packages for a host. host-c only runs their clients, and borrows the layer of host-a.
func packageLayer(ctx context.Context, t *testing.T, name string, packages []string) string {
	t.Helper()
	packages = slices.Compact(slices.Sorted(slices.Values(append([]string{"dbus"}, packages...))))
	var log strings.Builder
	install := exec.CommandContext(ctx, script(t, "package-layer.sh"), append([]string{strings.Replace(name, "host-c", "host-a", 1)}, packages...)...)
	install.Stderr = &log
	dir, err := install.Output()
	if err != nil {
		t.Fatalf("installing %v: %v\n%s", packages, err, &log)
	}
	return strings.TrimSpace(string(dir))
}

// bootServices is boot for a host that can reboot: each boot has its own /run, /tmp and /dev. Its process IDs begin at $1.
const bootServices = identify + `mkdir /sys/fs/cgroup/boot$$; echo $$ >/sys/fs/cgroup/boot$$/cgroup.procs
	exec unshare --pid --fork --kill-child --cgroup --mount-proc sh -ec '
		umount /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
		echo $0 >/proc/sys/kernel/ns_last_pid
		for dir in /proc/sys/fs /proc/sys/kernel /proc/sys/vm; do mount --bind -o ro $dir $dir; done
		for own in /proc/sys/kernel/ns_last_pid /proc/sys/kernel/*_next_id; do mount --bind $own $own; mount -o remount,bind,rw $own; done
		mount -t tmpfs none /tmp; mount -t tmpfs -o mode=755 none /run; mkdir /tmp/dev; mount -t tmpfs -o mode=755 none /tmp/dev; cd /tmp/dev
		for node in null zero full random urandom tty fd stdin stdout stderr userfaultfd; do [ ! -e /dev/$node ] || cp -a /dev/$node .; done
		mkdir pts shm; ln -s pts/ptmx ptmx; : >console
		mount -t devpts -o newinstance,ptmxmode=666,gid=5,mode=620 none pts; mount -t tmpfs none shm
		cd /; mount --move /tmp/dev /dev; rmdir /tmp/dev; mkdir -m 1777 /run/lock
		systemd-tmpfiles --create --prefix=/run --prefix=/var/run
		exec setpriv --bounding-set -sys_module env -i container=pagurus SYSTEMD_GENERATOR_PATH=/usr/local/lib/generators \
			SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator:/usr/local/lib/units:/run/systemd/generator.late \
			/lib/systemd/systemd --log-target=journal' $1`

var (
	bothHosts = []string{"host-a", "host-b"}
	allHosts  = []string{"host-a", "host-b", "host-c"}
)

// servicesLab starts a lab of hosts with systemd and Debian's servers. They join as an operator's would, and host-c has the coordinator.
// Further packages are installed on each host separately, and the hosts then have D-Bus and init scripts too.
func servicesLab(t *testing.T, packages ...string) site {
	t.Helper()
	testenv.Long(t)
	for _, program := range []string{
		"/lib/systemd/systemd", "redis-server", "pg_ctlcluster", "mariadbd", "nginx", "apachectl", "haproxy", "php", "cgi-fcgi", "cron", "gunicorn", "logrotate", "curl",
	} {
		need(t, program)
	}
	deploy, err := filepath.Abs("../deploy")
	if err != nil {
		t.Fatal(err)
	}
	ctx := limit(t, 40*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true, Disk: t.TempDir()})
	s := site{t, ctx, func(name, script string) (string, error) {
		return container{t, host(t, name)}.try(ctx, "PATH=/usr/local/bin:$PATH; cd /; "+script)
	}}
	for _, name := range allHosts {
		if len(packages) == 0 {
			on(ctx, t, name, "sh", "-ec", installServices, bed.Bin, deploy)
		} else {
			on(ctx, t, name, "sh", "-ec", installServices+"\n"+installLayer, bed.Bin, deploy, packageLayer(ctx, t, name, packages))
		}
	}
	s.boot()
	t.Cleanup(func() {
		for _, name := range bothHosts {
			if out, _ := (container{t, host(t, name)}).try(context.WithoutCancel(ctx), "journalctl --no-pager -o cat -n 60"); t.Failed() {
				t.Logf("the journal of %s:\n%s", name, out)
			}
		}
	})
	s.sh("host-c", fmt.Sprintf("migratectl init --name host-c --advertise %v", host(t, "host-c").Address()))
	for _, name := range bothHosts {
		s.sh(name, fmt.Sprintf("migratectl join %v %s --name %s --advertise %v",
			host(t, "host-c").Address(), regexp.MustCompile(`--token \S+`).FindString(s.sh("host-c", "migratectl join-token")), name, host(t, name).Address()))
	}
	s.awaitAgents()
	return s
}

// dockerServicesLab is the lab of the census with Docker as /run/rt on both hosts. The image localhost/test has the program.
func dockerServicesLab(t *testing.T, program string) site {
	t.Helper()
	need(t, currentRuntimes+"/bin/dockerd")
	s, shared := servicesLab(t, packagesOf(namedServers)...), t.TempDir()
	for _, name := range bothHosts {
		on(s.ctx, t, name, "cp", "-r", script(t, "container-host.sh"), shared+"/.", "/srv/local")
		s.sh(name, current+" PROGRAMS="+program+" COVER=' ' CGROUPS=systemd DATA_DIR=/var/lib/pagurus-agent systemd-run --scope sh /srv/local/container-host.sh docker /srv/local")
		on(s.ctx, t, name, "mv", "/srv/local/image.tar", shared)
	}
	s.onBoth(`mkdir /etc/pagurus/storage.d; printf '[[workload]]\nmatch = ["unit/*"]\nsystem = true\nleave = ["/srv/local"]\n' >/etc/pagurus/storage.d/lab.toml`)
	s.sh("host-c", "migratectl drain host-c --mark-only") // it runs the clients
	return s
}

func (s site) boot() {
	s.t.Helper()
	for i, name := range allHosts {
		if err := host(s.t, name).Daemon("systemd").Run(s.ctx, "sh", "-ec", bootServices, "boot", strconv.Itoa(1000+i*10_000)); err != nil {
			s.t.Fatal(err)
		}
	}
	for _, name := range allHosts {
		s.await(name, "systemctl is-active default.target && ! systemctl list-jobs --no-legend | grep -q .")
	}
}

func (s site) awaitAgents() {
	s.t.Helper()
	for _, name := range bothHosts {
		s.await("host-c", "migratectl ps --host "+name)
	}
}

// reboot stops the services of all hosts, and boots them again.
func (s site) reboot() {
	s.t.Helper()
	for _, name := range allHosts {
		s.sh(name, "systemctl stop $(systemctl list-units --plain --no-legend --state=running '*.service' | cut -d' ' -f1 | grep -v journald)")
		if err := host(s.t, name).Daemon("systemd").Kill(s.ctx); err != nil {
			s.t.Fatal(err)
		}
		s.until(name+" to halt", func() bool {
			_, err := host(s.t, name).Exec(s.ctx, "pgrep", "-x", "systemd")
			return err != nil
		})
	}
	s.boot()
	s.awaitAgents()
}

func (s site) onBoth(script string) {
	s.t.Helper()
	for _, name := range bothHosts {
		s.sh(name, script)
	}
}

func (s site) want(host, script, want string) {
	s.t.Helper()
	if got := s.sh(host, script); got != want {
		s.t.Errorf("on %s, %s prints %q, want %q", host, script, got, want)
	}
}

// install writes units to both hosts, until the test ends. Each text begins with a line that has the unit's name.
func (s site) install(texts ...string) {
	s.t.Helper()
	var names []string
	for _, text := range texts {
		name, content, _ := strings.Cut(text, "\n")
		names = append(names, name)
		s.onBoth(fmt.Sprintf("printf '%%s\\n' %s >/etc/systemd/system/%s", migrate.ShellQuote(content), name))
	}
	s.onBoth("systemctl daemon-reload")
	s.t.Cleanup(func() {
		s.onBoth(fmt.Sprintf(`systemctl disable %[1]s || :; systemctl stop %[1]s || :; systemctl reset-failed
			for dir in $(systemctl show -P StateDirectory %[1]s); do rm -rf /var/lib/$dir /var/lib/private/$dir; done
			for unit in %[1]s; do rm -rf /etc/systemd/system/$unit* /run/systemd/system/$unit*; done; systemctl daemon-reload`, strings.Join(names, " ")))
	})
}

// activeOn checks that units are active on one host, and not on the other.
func (s site) activeOn(host string, units ...string) {
	s.t.Helper()
	for _, unit := range units {
		s.want(host, "systemctl show -P ActiveState "+unit, "active")
		s.want(opposite(host), "systemctl show -P ActiveState "+unit, "inactive")
	}
}

// refusal returns the blockers of a move to host-b, which must be refused.
func (s site) refusal(flags string) []migrate.Finding {
	s.t.Helper()
	var r migrate.Report
	if code, stderr := s.ctl(&r, "move --from host-a --to host-b "+flags); code != 2 || len(r.Blockers) == 0 {
		s.t.Fatalf("exit code %d, want a refusal: %s", code, stderr)
	}
	return r.Blockers
}
