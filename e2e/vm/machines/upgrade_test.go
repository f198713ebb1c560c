package machines

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// TestKernelUpgrade follows docs/kernel-upgrade.md: both hosts go from Linux 6.1 to 6.12 under three busy services.
func TestKernelUpgrade(t *testing.T) {
	c := newCluster(t, Debian12, "6.1", "6.1")
	c.startRedis()
	c.waitForAddress()
	c.startContainer()
	process := c.startProcess()
	idle := c.b.sh("cd /; setsid sleep infinity </dev/null >/dev/null 2>&1 & echo $!")
	const redisPID = "systemctl show --value --property MainPID redis-server"
	redis := c.a.sh(redisPID)
	c.a.sh("redis-cli -e -h " + redisIP + " set saved yes; redis-cli -e -h " + redisIP + " save")

	stops := []func(){c.startClients(redisServer, 2), c.startClients(containerServer, 1), c.startClients(processServer, 1)}
	c.a.SelectKernel("6.12")
	c.b.SelectKernel("6.12")
	ctx, cancel := context.WithTimeout(t.Context(), 4*commandTimeout)
	defer cancel()
	script := exec.CommandContext(ctx, "../../../examples/rolling-reboot", "--via", "host-a", "host-a", "host-b", "--",
		"--unit", "redis-server", "--container", "web")
	// A login is slow, so the script shares connections.
	ssh := fmt.Sprintf("SSH=ssh -F %s -o ControlMaster=auto -o ControlPersist=60 -o ControlPath=%[1]s.%%n", c.a.SSHConfig())
	script.Env, script.Stdout, script.Stderr = append(os.Environ(), ssh), t.Output(), t.Output()
	check(t, c.Run(script))
	for _, stop := range stops {
		stop()
	}

	for _, h := range []host{c.a, c.b} {
		if release := h.sh("uname -r"); !strings.HasPrefix(release, "6.12.") || h.Boots() != 2 {
			t.Errorf("%s runs %s after %d boots", h.Name, release, h.Boots())
		}
		// Services that the boot has started are clear of the PIDs that all hosts use.
		if pid, _ := strconv.Atoi(h.sh("systemctl show --value --property MainPID cron")); pid < 1<<16 {
			t.Errorf("cron on %s has PID %d", h.Name, pid)
		}
	}
	// Each workload is back, and runs nowhere else.
	const state = `echo $(systemctl is-active redis-server) $(systemctl is-enabled redis-server) \
		$(docker ps --all --format '{{.Names}}:{{.State}}') $(pgrep -f '^python3 /srv/counter|^sleep infinity') \
		$(ip -o address show to 10.88.0.100/30 | grep -o '10.88.0.10[0-9]/' | sort)`
	c.a.want(state, "active enabled web:running "+process+" 10.88.0.100/ 10.88.0.101/ 10.88.0.102/")
	c.b.want(state, "inactive disabled "+idle)
	c.a.want(redisPID, redis)
	c.wantNoDenials()
	c.wantNoLeftovers()

	// Their managers can restart them, and Redis finds its data.
	c.a.sh("systemctl restart redis-server; docker restart web")
	c.awaitServer(redisServer)
	c.awaitServer(containerServer)
	c.a.want("redis-cli -h "+redisIP+" get saved", "yes")
}
