package machines

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

const postgresIP = "10.88.0.104"

// lifeCycle reloads $unit, rotates its logs, crashes it and restarts it. It prints the outcome of each step.
const lifeCycle = `
show() { echo "$1:" $(systemctl show --property ActiveState,Result,UnitFileState,DropInPaths $unit | sort); }
main() { systemctl show --value --property MainPID $unit; }
first=$(main)
systemctl reload $unit >/dev/null 2>&1 || echo 'it does not reload'; show reload
logrotate --force /etc/logrotate.d/$logrotate; show logrotate
test $(main) = $first
kill -KILL $first
while [ $(main) = $first ] || systemctl show --value --property ActiveState $unit | grep -q ing; do sleep 1; done; show crash
systemctl restart $unit; show restart`

// databases are Debian's Redis and PostgreSQL units, which are installed on both hosts.
type databases struct {
	cluster
	postgres string       // the unit
	rows     atomic.Int64 // that PostgreSQL has acknowledged
}

// Both databases move by the commands that check prints, under writes. On either host they then behave as they did
// before the first migration, also after a reboot of both hosts.
func testDatabases(t *testing.T, c cluster) {
	testenv.Tool(t, "psql")
	d := &databases{cluster: c}
	c.startRedis()
	c.waitForAddress()
	c.a.sh("redis-cli -e -h " + redisIP + " set saved yes; redis-cli -e -h " + redisIP + " save")
	d.startPostgres()
	unmoved := d.behaviour(c.a)

	moveRedis := hint(t, c.a.blocker("--to host-b $(systemctl show --value --property MainPID redis-server)").Hint, "`(migratectl move --unit .*?)`")
	c.b.sh(hint(t, c.a.blocker("--to host-b --unit "+d.postgres).Hint, "set it aside there with `(.*?)`"))
	for i, moveRedis := range []string{moveRedis, "migratectl move --unit redis-server --to host-a"} {
		from, to := []host{c.a, c.b}[i], []host{c.b, c.a}[i]
		stop := c.startClients(redisServer, 5)
		from.sh(moveRedis + " --transfer-boot")
		stop()
		stop = d.startWrites()
		from.sh(fmt.Sprintf("migratectl move --unit %s --to %s --with-address %s --transfer-boot", d.postgres, to.Name, postgresIP))
		stop()
		if got := d.behaviour(to); got != unmoved {
			t.Errorf("on %s:\n%s\nBefore any migration:\n%s", to.Name, got, unmoved)
		}
		d.rebootBoth(to)
		d.wantData(to)
		active := "echo $(systemctl is-active redis-server " + d.postgres + ")"
		to.want(active, "active active")
		from.want(active, "inactive inactive")
	}
	c.both("systemctl disable --now redis-server postgresql; systemctl stop " + d.postgres)
	c.a.sh("migratectl address rm " + redisIP + "; migratectl address rm " + postgresIP)
}

// blocker returns the only blocker that check finds.
func (h host) blocker(arguments string) migrate.Finding {
	h.t.Helper()
	var refusal migrate.Check
	if err := json.Unmarshal([]byte(h.fails(2, "migratectl check --json "+arguments+" 2>/dev/null")), &refusal); err != nil || len(refusal.Blockers) != 1 {
		h.t.Fatalf("check lists %d blockers, want 1 (error: %v)", len(refusal.Blockers), err)
	}
	return refusal.Blockers[0]
}

func (d *databases) startPostgres() {
	d.postgres = "postgresql@" + d.a.sh("ls /etc/postgresql") + "-main"
	d.both(`cd /etc/postgresql/*/main; echo "listen_addresses = '*'" >>postgresql.conf; echo 'host all all 10.88.0.0/24 trust' >>pg_hba.conf
		systemctl enable postgresql`)
	d.a.sh("migratectl address add " + postgresIP + "/24 --host host-a; systemctl start " + d.postgres)
	d.a.sh(psql + "'create table writes (n int)'")
}

const psql = "psql -h " + postgresIP + " -U postgres -Atc "

// startWrites inserts rows until stop is called, and one more afterwards.
func (d *databases) startWrites() (stop func()) {
	t := d.a.t
	var writing sync.WaitGroup
	var done atomic.Bool
	writing.Go(func() {
		for last := false; !last; d.rows.Add(1) {
			last = done.Load()
			insert := exec.CommandContext(t.Context(), "sh", "-ec", psql+"'insert into writes values (1)' >/dev/null; sleep 1")
			insert.Stderr = t.Output()
			if err := d.Run(insert); err != nil {
				t.Errorf("a write has failed: %v", err)
				return
			}
		}
	})
	stop = sync.OnceFunc(func() {
		done.Store(true)
		writing.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// behaviour takes both databases through their life cycle.
func (d *databases) behaviour(h host) string {
	h.t.Helper()
	seen := h.sh("unit=redis-server logrotate=redis-server"+lifeCycle) + "\n" + h.sh("unit="+d.postgres+" logrotate=postgresql-common"+lifeCycle)
	d.wantData(h)
	return seen
}

func (d *databases) wantData(h host) {
	h.t.Helper()
	d.awaitServer(redisServer)
	h.want("redis-cli -h "+redisIP+" get saved", "yes")
	h.want("until pg_isready -q -h "+postgresIP+"; do sleep 1; done; "+psql+"'select count(*) from writes'", fmt.Sprint(d.rows.Load()))
}

// rebootBoth reboots the hosts. If the databases are on host-b, that comes up before the coordinator on
// host-a, and Redis must wait for its address instead of crashing.
func (d *databases) rebootBoth(owner host) {
	const state = `echo $(systemctl show --value --property ActiveState redis-server) \
		$(systemctl show --value --property NRestarts redis-server) $(ip -o address show to ` + redisIP + ` | wc -l)`
	d.a.sh("systemctl stop migrate-coordinator")
	d.b.reboot()
	if owner.Name == d.b.Name {
		d.b.wait()
		d.b.want(state, "inactive 0 0")
		d.b.sh("journalctl --boot --unit redis-server | grep -m1 'no coordinator has confirmed'")
	}
	d.a.reboot()
	d.a.wait()
	d.b.wait()
	d.awaitServer(redisServer)
	owner.want("systemctl start redis-server; "+state, "active 0 1") // the first command waits for the start job
}
