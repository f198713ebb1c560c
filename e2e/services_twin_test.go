package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// A packagedServer is one of Debian's servers. In its scripts, $at is the address of the server.
type packagedServer struct {
	unit, enable string
	configure    string // runs on every host
	prepare      string // runs once the server is up, on the source and on the twin
	write        string // a client's request
	count        string // prints the number of writes that the server knows; empty if it keeps none
	log          string // a line is added for each write or reload; empty if it logs to the journal
	logsWrites   bool
	logrotate    string
	probe        string // prints further behaviour, on the server's host
}

const fastCGI = `env -i REQUEST_METHOD=GET SCRIPT_FILENAME=/usr/local/lib/count.php HTTP_COOKIE=PHPSESSID=twin QUERY_STRING=%s cgi-fcgi -bind -connect %s | tail -n 1 | grep -Ex '[0-9]+'`

func packagedServers(s site) []packagedServer {
	postgres := s.sh("host-a", "cd /etc/postgresql; ls -d */main | head -n 1 | tr / -")
	php := s.sh("host-a", "basename /usr/local/lib/units/php*-fpm.service .service")
	const curl = "curl -fsS --noproxy '*' -o /dev/null "
	return []packagedServer{{
		unit:      "redis-server",
		configure: `printf 'bind 0.0.0.0\nprotected-mode no\nappendonly yes\nappendfsync always\n' >>/etc/redis/redis.conf`,
		write:     "redis-cli -e -h $at incr n", count: "redis-cli -e -h $at incrby n 0",
		logrotate: "redis-server", probe: "redis-cli -e save; test $(cat /run/redis/redis-server.pid) = $main; grep -c 'DB saved' /var/log/redis/redis-server.log | tr 1-9 y | head -c 1",
	}, {
		unit: "postgresql@" + postgres, enable: "postgresql",
		configure: `cd /etc/postgresql/*/main; echo "listen_addresses = '*'" >>postgresql.conf; echo 'host all all 10.77.0.0/24 trust' >>pg_hba.conf`,
		prepare:   "psql -h $at -U postgres -c 'create table writes (n int)'",
		write:     "psql -h $at -U postgres -c 'insert into writes values (1)'", count: "psql -h $at -U postgres -Atc 'select count(*) from writes'",
		log: "/var/log/postgresql/postgresql-" + postgres + ".log", logrotate: "postgresql-common",
		probe: "pg_lsclusters -h; runuser -u postgres -- psql -Atc 'select 1'; test $(cat /run/postgresql/*.pid) = $main; ls -A /run/postgresql",
	}, {
		unit:      "mariadb",
		configure: `printf '[mariadbd]\nbind-address=0.0.0.0\nskip-name-resolve\ninnodb_log_file_size=8M\n' >/etc/mysql/mariadb.conf.d/99-test.cnf`,
		prepare:   `mariadb -e 'create database twin; create table twin.writes (n int); create user twin; grant all on twin.* to twin'`,
		write:     "mariadb -h $at -u twin twin -e 'insert into writes values (1)'", count: "mariadb -h $at -u twin twin -Ne 'select count(*) from writes'",
		logrotate: "mariadb", probe: "mariadb -Ne 'select 1'; test $(cat /run/mysqld/mysqld.pid) = $main",
	}, {
		unit:      "nginx",
		configure: `sed -i 's/^worker_processes .*/worker_processes 2;/' /etc/nginx/nginx.conf`,
		write:     curl + "http://$at/?write", log: "/var/log/nginx/access.log", logsWrites: true, logrotate: "nginx",
		probe: "test $(cat /run/nginx.pid) = $main; ls /var/lib/nginx",
	}, {
		unit:  "apache2",
		write: curl + "http://$at/?write", log: "/var/log/apache2/access.log", logsWrites: true, logrotate: "apache2",
		probe: "test $(cat /run/apache2/apache2.pid) = $main; ls /run/apache2; ls -d /run/lock/apache2",
	}, {
		unit:      "haproxy",
		configure: `printf 'frontend web\n\tbind :8080\n\thttp-request return status 200\n' >>/etc/haproxy/haproxy.cfg`,
		write:     curl + "http://$at:8080/", logrotate: "haproxy",
		probe: "test $(cat /run/haproxy.pid) = $main; ls /run/haproxy /run/haproxy-master.sock",
	}, {
		unit: php,
		configure: `echo '<?php session_start(); echo $_SESSION["n"] = ($_SESSION["n"] ?? 0) + (int) $_SERVER["QUERY_STRING"];' >/usr/local/lib/count.php
			cd /etc/php/*/fpm/pool.d; printf '[tcp]\nuser = www-data\ngroup = www-data\nlisten = 0.0.0.0:9000\npm = static\npm.max_children = 2\n' >tcp.conf`,
		write: fmt.Sprintf(fastCGI, "1", "$at:9000"), count: fmt.Sprintf(fastCGI, "0", "$at:9000"),
		log: "/var/log/" + php + ".log", logrotate: php,
		probe: "test $(cat /run/php/" + php + ".pid) = $main; " + fmt.Sprintf(fastCGI, "0", "/run/php/php-fpm.sock") + " >/dev/null",
	}}
}

// An instance is a server on one host or another, with the writes that it has acknowledged.
type instance struct {
	packagedServer
	host, address string
	hosts         []string // that it may have run on
	acknowledged  atomic.Int64
}

func (i *instance) script(text string) string {
	return fmt.Sprintf("at=%s unit=%s; main=$(systemctl show -P MainPID $unit); %s", i.address, i.unit, text)
}

func (i *instance) writeOnce(s site) error {
	out, err := host(s.t, "client").Exec(s.ctx, "sh", "-ec", "at="+i.address+"; "+i.write+" 2>&1")
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	i.acknowledged.Add(1)
	return nil
}

// observe describes how the server behaves, in terms that do not depend on its history.
func (i *instance) observe(s site) string {
	s.t.Helper()
	s.until(i.unit+" to take a write on "+i.host, func() bool { return i.writeOnce(s) == nil })
	// A reload can outlast systemctl reload, and is-active accepts "reloading".
	s.await(i.host, i.script("test $(systemctl show -P ActiveState $unit) = active; "+i.probe))
	seen := []string{s.sh(i.host, i.script("systemctl show -p ActiveState,SubState,Result,UnitFileState,DropInPaths,ControlGroup $unit; "+i.probe))}
	if i.count != "" {
		s.want(i.host, i.script(i.count), fmt.Sprint(i.acknowledged.Load()))
	}
	if i.log != "" { // it writes to the file that has that name now
		s.await(i.host, i.script(fmt.Sprintf("find /proc/$main/fd -follow -maxdepth 1 -samefile %s 2>/dev/null | grep -q .", i.log)))
	}
	if i.logsWrites {
		s.until("each write to be logged once", func() bool {
			var lines int
			for _, name := range i.hosts {
				lines += strings.Count(s.sh(name, "zcat -f "+i.log+"* 2>/dev/null || :"), "?write")
			}
			return int64(lines) == i.acknowledged.Load()
		})
	}
	return strings.Join(seen, "\n")
}

// operations are what happens to a service in its life. Each prints its own outcome.
var operations = []struct{ name, script string }{
	{"reload", `systemctl reload $unit >/dev/null 2>&1 || echo failed; test $(systemctl show -P MainPID $unit) = $main`},
	{"log rotation", `logrotate -f /etc/logrotate.d/$logrotate`},
	{"crash", `before=$(systemctl show -P NRestarts $unit); kill -KILL $main
		while [ $(systemctl show -P MainPID $unit) = $main ] || systemctl show -P ActiveState $unit | grep -q ing; do sleep 0.1; done
		echo $(systemctl show -P ActiveState $unit) $(($(systemctl show -P NRestarts $unit) - before))
		systemctl is-active -q $unit || systemctl start $unit`},
	{"restart", `systemctl restart $unit; test $(systemctl show -P MainPID $unit) != $main`},
}

// moveAsTold migrates a server under writes, with the flags and commands that check prints.
func (i *instance) moveAsTold(s site, to string) {
	s.t.Helper()
	var c migrate.Check
	s.ctl(&c, fmt.Sprintf("check --from %s --to %s --unit %s", i.host, to, i.unit))
	for _, b := range c.Blockers {
		if !strings.Contains(b.Detail, "data of its own") {
			s.t.Fatalf("refused: %v", b)
		}
	}
	flags := regexp.MustCompile(`--transfer-boot|--with-address [0-9.]+`).FindAllString(fmt.Sprint(c.Warnings), -1)
	slices.Sort(flags)
	if flags = slices.Compact(flags); len(flags) != 2 {
		s.t.Fatalf("want warnings about the boot and the address, got %v", c.Warnings)
	}
	if len(c.Blockers) > 0 {
		flags = append(flags, "--set-aside")
	}
	var writing sync.WaitGroup
	var done atomic.Bool
	defer writing.Wait()
	defer done.Store(true)
	writing.Go(func() {
		for !done.Load() {
			if err := i.writeOnce(s); err != nil {
				s.t.Errorf("a write has failed: %v", err)
				return
			}
		}
	})
	s.move(to, "--unit "+i.unit+" "+strings.Join(flags, " "))
	i.host = to
}

// TestPackagedServers compares each of Debian's servers with a twin that never moves, after a migration there and one back.
func TestPackagedServers(t *testing.T) {
	s := servicesLab(t)
	for _, server := range packagedServers(s) {
		name, _, _ := strings.Cut(server.unit, "@")
		s.run(name, func(s site) { compareWithTwin(s, server) })
	}
}

func compareWithTwin(s site, server packagedServer) {
	units := server.unit + " " + server.enable
	for _, name := range allHosts { // as the package's installation leaves it
		s.sh(name, fmt.Sprintf("(%s\n:); systemctl enable %s; systemctl start %s", server.configure, strings.Fields(units)[len(strings.Fields(units))-1], units))
	}
	defer func() {
		for _, name := range allHosts {
			s.sh(name, "systemctl disable --now "+units+"; systemctl reset-failed")
		}
		s.sh("host-c", "migratectl address rm "+alongFault.Addr().String())
	}()
	s.await("host-c", "migratectl address add --host host-a "+alongFault.String()) // an earlier removal takes a moment
	s.sh("host-b", "systemctl stop "+server.unit)
	moved := &instance{packagedServer: server, host: "host-a", address: alongFault.Addr().String(), hosts: bothHosts}
	twin := &instance{packagedServer: server, host: "host-c", address: host(s.t, "host-c").Address().String(), hosts: []string{"host-c"}}
	compare := func(event, script string) {
		s.t.Helper()
		var seen [2]string
		for n, i := range []*instance{moved, twin} {
			seen[n] = s.sh(i.host, i.script("logrotate="+i.logrotate+"; "+script)) + "\n" + i.observe(s)
		}
		if seen[0] != seen[1] {
			s.t.Fatalf("after %s on %s:\n%s\nThe twin:\n%s", event, moved.host, seen[0], seen[1])
		}
		s.want(opposite(moved.host), "systemctl show -P ActiveState "+server.unit, "inactive")
	}
	if server.prepare != "" {
		s.sh(moved.host, moved.script(server.prepare))
		s.sh(twin.host, twin.script(server.prepare))
	}
	compare("the start", ":")
	for _, to := range []string{"host-b", "host-a"} {
		moved.moveAsTold(s, to)
		compare("the migration", ":")
		for _, op := range operations {
			compare(op.name, op.script)
		}
		s.reboot()
		compare("a reboot", ":")
	}
}
