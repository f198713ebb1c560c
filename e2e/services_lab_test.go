package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// installServices gives a host its own /etc, /usr and /var, and a unit directory with ours and Debian's unmodified server units.
const installServices = `for dir in /etc /usr /var; do
		mkdir -p /srv/local/upper$dir /srv/local/work$dir
		mount -t overlay -o lowerdir=$dir,upperdir=/srv/local/upper$dir,workdir=/srv/local/work$dir overlay $dir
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

// bootServices is boot for a host that can reboot: each boot has its own /run, /tmp and /dev. Its process IDs begin at $1.
const bootServices = `mkdir /sys/fs/cgroup/boot$$; echo $$ >/sys/fs/cgroup/boot$$/cgroup.procs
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
		systemd-tmpfiles --create --prefix=/run/postgresql --prefix=/run/mysqld --prefix=/run/php --prefix=/run/haproxy
		exec setpriv --bounding-set -sys_module env -i container=pagurus SYSTEMD_GENERATOR_PATH=/usr/local/lib/generators \
			SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator:/usr/local/lib/units \
			/lib/systemd/systemd --log-target=journal' $1`

var (
	bothHosts = []string{"host-a", "host-b"}
	allHosts  = []string{"host-a", "host-b", "host-c"}
)

// servicesLab starts a lab of hosts with systemd and Debian's servers. They join as an operator's would, and host-c has the coordinator.
func servicesLab(t *testing.T) site {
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
		on(ctx, t, name, "sh", "-ec", installServices, bed.Bin, deploy)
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
