package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// identify gives a host with an /etc of its own the name and machine ID that systemd reads there.
const identify = "rm -f /etc/hostname /etc/machine-id; hostname >/etc/hostname; hostname | md5sum | cut -c-32 >/etc/machine-id\n"

// boot makes systemd the first process of a container, as systemd.io/CONTAINER_INTERFACE says. It knows no units but those in /run, and so
// starts nothing of the machine's; nor does it get at modules, the keyboard or a watchdog. Its process ids begin at $1.
const boot = identify + `mkdir /sys/fs/cgroup/container; echo $$ >/sys/fs/cgroup/container/cgroup.procs
	exec unshare --pid --fork --kill-child --cgroup --mount-proc sh -ec '
		umount /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
		echo $0 >/proc/sys/kernel/ns_last_pid
		for dir in /proc/sys/fs /proc/sys/kernel /proc/sys/vm; do mount --bind -o ro $dir $dir; done
		for dir in /tmp /var/tmp; do mount -t tmpfs none $dir; done
		for file in /dev/tty0 /dev/watchdog* /etc/systemd/system.conf; do [ ! -e $file ] || mount --bind /dev/null $file; done
		rm -rf /etc/systemd/system.conf.d
		: >/run/console; [ ! -e /dev/console ] || mount --bind /run/console /dev/console
		exec setpriv --bounding-set -sys_module env -i container=pagurus SYSTEMD_UNIT_PATH=/run/systemd/system SYSTEMD_GENERATOR_PATH=/nowhere /lib/systemd/systemd --log-target=console' $1`

// units are the package's, what they depend on, and a server to be moved, with a terminal.
const units = `rm -f /usr/sbin/policy-rc.d; cp $1/workload /usr/local/bin; cp $2/*.deb /run/pagurus.deb
	mkdir -p /run/systemd/system/migrate-.service.d; cd /run/systemd/system
	ln -s /usr/lib/systemd/system/migrate-*.service .
	for target in default sysinit basic; do printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' >$target.target; done
	printf '[Service]\nStandardOutput=append:/run/%%N.log\n' >migrate-.service.d/log.conf
	printf '[Service]\nEnvironment=HTTPS_PROXY=http://127.0.0.1:1\n' >migrate-.service.d/proxy.conf # the daemons must ignore it
	printf '[Service]\nRestart=always\nStandardOutput=null\nExecStart=script -qc "workload memory -size 8MiB -ask /run/ask -echo %s" /dev/null\n' $3 >server.service`

// A container is a host of the lab as its systemd sees it.
type container struct {
	t    *testing.T
	host *lab.Host
}

// enterSystemd runs the script $0 in the namespaces of the host's systemd.
const enterSystemd = `exec nsenter --all --target $(pgrep -xo systemd) env PATH=/usr/bin:/usr/sbin:/sbin sh -ec "$0" 2>&1`

func (c container) try(ctx context.Context, script string) (string, error) {
	out, err := c.host.Exec(ctx, "sh", "-ec", enterSystemd, script)
	return strings.TrimSpace(out), err
}

func (c container) run(ctx context.Context, script string) string {
	c.t.Helper()
	out, err := c.try(ctx, script)
	if err != nil {
		c.fail(ctx, "%s: %v: %s", script, err, out)
	}
	return out
}

func (c container) await(ctx context.Context, script string) {
	c.t.Helper()
	var out string
	if testbed.Await(ctx, script, func() (_ bool, _ error) {
		said, err := c.try(ctx, script)
		if ctx.Err() == nil {
			out = said
		}
		return err == nil, nil
	}) != nil {
		c.fail(ctx, "it never holds that %s: %s", script, out)
	}
}

func (c container) fail(ctx context.Context, format string, args ...any) {
	c.t.Helper()
	logs, _ := c.host.Exec(context.WithoutCancel(ctx), "sh", "-c", "tail -n 20 /run/console /run/*.log $0 2>&1; :", c.host.Daemon("systemd").Log())
	c.t.Fatalf("on %s: %s\n%s", c.host.Name(), fmt.Sprintf(format, args...), logs)
}

// TestSystemd runs the package's units under a real systemd, with their sandboxes. A service with clients moves, and lives through what
// systemd and dpkg do to the agents.
func TestSystemd(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"dpkg-deb", "/lib/systemd/systemd"} {
		need(t, program)
	}
	ctx := limit(t, 4*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true})
	dist, at := distribution(ctx, t), netip.AddrPortFrom(alongFault.Addr(), 7351)
	var all []container
	for i, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", install+"\n"+shareKeys, "install", dist, "/usr", h.Name(), h.Address().String(), "/run/pagurus/second.sock")
		on(ctx, t, h.Name(), "sh", "-ec", units, "units", bed.Bin, dist, at.String())
		if err := h.Daemon("systemd").Run(ctx, "sh", "-ec", boot, "boot", strconv.Itoa(1000+i*10_000)); err != nil {
			t.Fatal(err)
		}
		c := container{t, h}
		c.await(ctx, "systemctl is-active default.target")
		c.run(ctx, "systemctl start migrate-coordinator migrate-agent")
		all = append(all, c)
	}
	whole := func() {
		for _, c := range all {
			c.await(ctx, `test $(migratectl hosts --json | grep -c '"kernel": "[0-9]') = 3`)
			c.await(ctx, "migratectl --patience 1s --server /run/pagurus-coordinator/api.sock hosts")
		}
	}
	whole()
	a, b := all[0], all[1]
	a.run(ctx, "migratectl doctor")
	status := a.run(ctx, "cat /proc/$(systemctl show -P MainPID migrate-coordinator)/status")
	for _, want := range []string{"CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"} {
		if !strings.Contains(status, want) {
			t.Errorf("the coordinator lacks %q:\n%s", want, status)
		}
	}
	// Nothing is behind this number: who may open it is told so.
	const opensDisk = `echo $$ >/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/%s/cgroup)/cgroup.procs
		mkdir -p /tmp/dev; mount -t tmpfs none /tmp/dev; mknod /tmp/dev/disk b 240 0 && cat /tmp/dev/disk || :`
	if said := a.run(ctx, fmt.Sprintf(opensDisk, "$(systemctl show -P MainPID migrate-agent)")); !strings.Contains(said, "not permitted") {
		t.Errorf("what the agent starts gets at disks: %s", said)
	}

	a.run(ctx, "migratectl address add --host host-a "+alongFault.String()+"; systemctl start server")
	a.await(ctx, "ss -Hltn src "+at.String()+" | grep -q .")
	pid := a.run(ctx, "systemctl show -P MainPID server")
	refusal, err := a.try(ctx, "migratectl check --to host-b "+pid)
	if err == nil || !strings.Contains(refusal, "migratectl move --unit server.service") || strings.Contains(refusal, "Restart=no") {
		t.Fatalf("of a service that would be started again: %s", refusal)
	}
	a.run(ctx, `d=/run/systemd/system/server.service.d; mkdir -p $d; printf '[Service]\nRestart=no\n' >$d/zz-moved.conf; systemctl daemon-reload`)

	// The agent replaces a scope that was stopped.
	b.run(ctx, "systemctl stop pagurus.scope")
	b.await(ctx, "grep -q . /sys/fs/cgroup/system.slice/pagurus.scope/anchor/cgroup.procs")

	clients := dialAll(ctx, t, at, 3)
	mustServe(t, clients, func() {
		a.run(ctx, "migratectl move --to host-b "+pid)
		b.run(ctx, "grep ^0::/system.slice/pagurus.scope/ /proc/"+pid+"/cgroup; test $(systemctl show -P Delegate pagurus.scope) = yes; test ! -e /sys/fs/cgroup/pagurus")
		if said := b.run(ctx, fmt.Sprintf(opensDisk, pid)); !strings.Contains(said, "No such device") {
			t.Errorf("what has arrived is confined as the agent is: %s", said)
		}

		// An upgrade starts both daemons again.
		const daemons = "systemctl show -P MainPID migrate-agent migrate-coordinator"
		before := strings.Fields(b.run(ctx, daemons))
		b.run(ctx, "dpkg --log=/dev/null --no-triggers --install /run/pagurus.deb")
		if now := strings.Fields(b.run(ctx, daemons)); now[0] == before[0] || now[1] == before[1] {
			t.Errorf("the daemons were %v, and are %v", before, now)
		}
		whole()

		// The agent dies when it has promised, and what systemd starts in its place finds its journal.
		var r migrate.Report
		b.run(ctx, "echo promised >/run/pagurus/hold")
		if err := json.Unmarshal([]byte(a.run(ctx, "migratectl move --detach --json --from host-b --to host-c 2>/dev/null "+pid)), &r); err != nil {
			t.Fatal(err)
		}
		b.await(ctx, "grep -q 'State:.T' /proc/$(systemctl show -P MainPID migrate-agent)/status")
		b.run(ctx, "systemctl kill --kill-whom=main --signal=KILL migrate-agent")
		a.run(ctx, "migratectl watch "+r.ID)
		b.run(ctx, "test ! -e /proc/"+pid+"/exe")

		all[2].run(ctx, "dpkg --log=/dev/null --no-triggers --remove pagurus; ! pgrep '^migrate-'")
	})
	if err := clients.End(); err != nil {
		t.Error(err)
	}

	// An unused scope ends with the agent.
	a.run(ctx, "systemctl stop migrate-agent")
	a.await(ctx, "! systemctl is-active pagurus.scope")
}
