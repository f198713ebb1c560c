package machines

import (
	"encoding/json"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// Debian's Redis unit moves by the command that check prints, while it takes 20 connections a second. After a reboot
// without a coordinator it waits for its address instead of crashing.
func testRedis(t *testing.T, c cluster) {
	c.startRedis()
	c.waitForAddress()
	stop := c.startClients(redisServer, 20)
	var refusal migrate.Check
	out := c.a.fails(2, "migratectl check --json --to host-b $(systemctl show --value --property MainPID redis-server) 2>/dev/null")
	if err := json.Unmarshal([]byte(out), &refusal); err != nil || len(refusal.Blockers) != 1 {
		t.Fatalf("check lists %d blockers for the unit's main process, want 1 (error: %v)", len(refusal.Blockers), err)
	}
	const flags = " --carry-directory /var/lib/redis --transfer-boot"
	c.a.sh(hint(t, refusal.Blockers[0].Hint, "`(migratectl move --unit .*?)`") + flags)
	c.a.sh("migratectl move --unit redis-server --from host-b --to host-a" + flags)
	c.a.sh("migratectl move --unit redis-server --to host-b" + flags)
	stop()
	c.b.sh("redis-cli -e -h " + redisIP + " set saved yes; redis-cli -e -h " + redisIP + " save")

	c.a.sh("systemctl stop migrate-coordinator")
	c.b.reboot()
	c.b.wait()
	const state = `echo $(systemctl show --value --property ActiveState redis-server) \
		$(systemctl show --value --property NRestarts redis-server) $(ip -o address show to ` + redisIP + ` | wc -l)`
	c.b.want(state, "inactive 0 0")
	c.b.sh("journalctl --boot --unit redis-server | grep -m1 'no coordinator has confirmed'")
	c.a.sh("systemctl start migrate-coordinator")
	c.awaitServer(redisServer)
	c.b.want("systemctl start redis-server; "+state, "active 0 1") // the first command waits for the start job
	c.a.want(state, "inactive 0 0")
	c.b.want("redis-cli -h "+redisIP+" get saved", "yes")

	c.b.sh("systemctl disable --now redis-server")
	c.a.sh("migratectl address rm " + redisIP)
}
