package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

// A localDatabase is a server with its data in $0. Its client talks to $address
// and executes the commands on its standard input.
type localDatabase struct {
	name, tool            string
	setup, server, client string
	create, insert, count string // insert adds row & and prints the number of rows
}

const asPostgres = "setpriv --reuid postgres --regid postgres --clear-groups $(ls -d /usr/lib/postgresql/*/bin | tail -1)/"

var localDatabases = []localDatabase{
	{
		name: "PostgreSQL", tool: "psql",
		setup:  "chown postgres $0; " + asPostgres + "initdb --no-sync --no-locale -A trust $0; echo host all all all trust >>pg_hba.conf",
		server: asPostgres + "postgres -D $0 -h $address -k $0 -c shared_buffers=16MB",
		client: "psql -qAt -v ON_ERROR_STOP=1 -U postgres -h $address",
		create: "create table t(i int primary key);", insert: "insert into t values(&); select &;", count: "select count(*) from t;",
	},
	{
		name: "MariaDB", tool: "mariadb-install-db",
		setup:  "mariadb-install-db --no-defaults --user=root --datadir=$0 --innodb-log-file-size=8M",
		server: "/usr/sbin/mariadbd --no-defaults --user=root --datadir=$0 --socket=$0/sock --bind-address=$address --skip-grant-tables --skip-name-resolve --innodb-log-file-size=8M",
		client: "mariadb --no-defaults --unbuffered --skip-reconnect -N -h $address",
		create: "create database d; create table d.t(i int primary key);", insert: "insert into d.t values(&); select &;", count: "select count(*) from d.t;",
	},
	{
		name: "Redis", tool: "redis-server", setup: "true",
		server: "redis-server --dir $0 --bind $address --protected-mode no --appendonly yes --appendfsync always --auto-aof-rewrite-min-size 4kb --set-proc-title no",
		client: "xargs -r -L1 redis-cli -e -h $address",
		create: "ping", insert: "rpush t &", count: "llen t",
	},
}

// Each database goes there and back under writes, with the flags that the
// refusal suggests. It is then killed, and recovers every acknowledged write.
func TestStorageDatabases(t *testing.T) {
	testenv.Long(t)
	for _, db := range localDatabases {
		t.Run(db.name, func(t *testing.T) {
			need(t, db.tool)
			anotherLabWith(t.Context(), t, lab.Options{Bin: bed.Bin, Disk: t.TempDir()})
			db.roundTrip(newLocalData(t, db.setup))
		})
	}
}

var databaseAddress = netip.MustParsePrefix("10.77.0.131/24")

func databaseShell(d *localData, script string) []string {
	return []string{"sh", "-c", fmt.Sprintf("address=%s; cd /; %s", databaseAddress.Addr(), script), d.dir, "$ASK"}
}

// launch starts a program that ends with the test's lab.
func (d *localData) launch(name, script string) *testbed.Process {
	p, err := bed.Start(d.ctx, name, databaseShell(d, "echo ready; "+script)...)
	if err != nil {
		d.t.Fatal(err)
	}
	return p
}

// query repeats a command until the server accepts it.
func (db *localDatabase) query(d *localData, server *testbed.Process, command string) (answer string) {
	d.await("the server", func() bool {
		if !server.Alive() {
			d.t.Fatal(server.Output())
		}
		var err error
		answer, err = host(d.t, "client").Exec(d.ctx, databaseShell(d, fmt.Sprintf("echo '%s' | %s", command, db.client))...)
		return err == nil
	})
	return strings.TrimSpace(answer)
}

func (db *localDatabase) roundTrip(d *localData) {
	t := d.t
	if out, err := bed.Command(d.ctx, "address", "add", databaseAddress.String(), "--host", "host-a").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	server := d.launch("host-a", db.server+"; exit")
	db.query(d, server, db.create)
	stop := t.TempDir() + "/stop"
	writer := d.launch("client", fmt.Sprintf("until [ -e %s ]; do echo $((n+=1)); sleep 0.01; done | sed -u 's/.*/%s/' | %s", stop, db.insert, db.client))
	acknowledged := func() int { return strings.Count(writer.Output(), "\n") - 1 }
	moreWrites := func() {
		before := acknowledged()
		d.await("writes", func() bool { return acknowledged() > before+50 || !writer.Alive() })
	}
	moreWrites()
	d.follow(server, "host-b")
	moreWrites()
	moved(d.ctx, t, server, "host-a") // the directory is remembered
	moreWrites()
	d.sh("client", "touch "+stop)
	d.await("the writer to end", func() bool { return !writer.Alive() })
	want := strconv.Itoa(acknowledged())
	if !strings.HasSuffix(writer.Output(), "\n"+want+"\n") {
		t.Fatalf("not all writes were acknowledged:\n%s", writer.Output())
	}
	crash(d.ctx, t, server)
	if got := db.query(d, d.launch("host-a", "exec "+db.server), db.count); got != want {
		t.Errorf("%s rows after a restart, want %s", got, want)
	}
}

// crash kills a process and its children before any of them can flush its buffers. It waits
// until the agent has removed their cgroup, which a restart would otherwise expect to stay.
func crash(ctx context.Context, t *testing.T, p *testbed.Process) {
	on(ctx, t, p.Host, "sh", "-c", `stop() { kill -STOP $1; echo $1; for c in $(ps -o pid= --ppid $1); do stop $c; done; }
group=$(sed -n "s|^0::/arrived/||p" /proc/$0/cgroup)
all=$(stop $0); kill -KILL $all; for p in $all; do while [ -e /proc/$p ]; do sleep 0.05; done; done
while [ -n "$group" ] && [ -e /sys/fs/cgroup/arrived/$group ]; do sleep 0.05; done`, strconv.Itoa(p.PID))
}
