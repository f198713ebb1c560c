package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/trust"
)

// bareHost gives a lab host its own /usr, /etc and /var, without a trace of Pagurus.
const bareHost = `for dir in /usr /etc /var; do
		mkdir -p /run/overlay$dir/upper /run/overlay$dir/work
		mount -t overlay -o lowerdir=$dir,upperdir=/run/overlay$dir/upper,workdir=/run/overlay$dir/work overlay $dir
	done
	rm -rf /etc/pagurus /var/lib/pagurus-* /usr/local/bin/migrate* /etc/hostname
	uname -n >/etc/hostname
	`

// bareUnits are the targets that the package's units need. Its unit files appear where boot looks for them.
const bareUnits = `cp $1/workload /usr/local/bin
	PATH=$PATH:/usr/sbin:/sbin dpkg --log=/dev/null --no-triggers --install $2/*.deb
	mkdir -p /run/systemd/system/migrate-.service.d; cd /run/systemd/system
	cp /usr/lib/systemd/system/migrate-*.service .
	for target in default sysinit basic; do printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' >$target.target; done
	printf '[Service]\nStandardOutput=append:/run/%%N.log\n' >migrate-.service.d/log.conf`

const (
	joinPattern  = `migratectl join \S+ --token \S+`
	resetPattern = `start over, run: (.*)`
	fileDigests  = "find /etc/pagurus -type f | sort | xargs sha256sum"
)

var patiently = fmt.Sprintf(" --timeout %v --patience %[1]v", testenv.Timeout)

// A rootShell runs a script and requires an exit code and a pattern. It returns the pattern's last group, or else its match.
type rootShell func(code int, pattern, script string) string

func newRootShell(ctx context.Context, t *testing.T, run func(context.Context, string) (string, error)) rootShell {
	return func(want int, pattern, script string) string {
		t.Helper()
		out, err := run(ctx, script)
		t.Logf("# %s\n%s", script, out)
		code := 0
		if exit, ok := errors.AsType[*lab.ExitError](err); ok {
			code, err = exit.Status, nil
		}
		match := regexp.MustCompile(pattern).FindStringSubmatch(out)
		if err != nil || code != want || match == nil {
			logs, _ := run(context.WithoutCancel(ctx), "tail -n 20 /run/*.log /var/log/pagurus/*.log")
			t.Fatalf("exit code %d (%v), want %d and %q\n%s", code, err, want, pattern, logs)
		}
		return match[len(match)-1]
	}
}

func untilSuccess(script string) string { return "until " + script + "; do sleep 0.5; done" }

// TestInitAndJoinUnderSystemd installs the package on bare hosts and migrates a server after one command on each.
func TestInitAndJoinUnderSystemd(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"dpkg-deb", "/lib/systemd/systemd", "curl", "nft"} {
		need(t, program)
	}
	ctx := limit(t, 4*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true})
	dist := distribution(ctx, t)
	var shells []rootShell
	for i, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", bareHost+bareUnits, "install", bed.Bin, dist)
		if err := h.Daemon("systemd").Run(ctx, "sh", "-ec", boot, "boot", strconv.Itoa(1000+i*10_000)); err != nil {
			t.Fatal(err)
		}
		c := container{t, h}
		c.await(ctx, "systemctl is-active default.target")
		shells = append(shells, newRootShell(ctx, t, c.try))
	}
	a, b, c := shells[0], shells[1], shells[2]

	joinB := a(0, joinPattern, "umask 077; migratectl init"+patiently)
	b(0, "host-b is ready at 10.77.0.2", joinB+patiently)

	at := netip.MustParseAddrPort("10.77.0.1:7351")
	pid := a(0, `\d+`, "mkdir /sys/fs/cgroup/login; echo $$ >/sys/fs/cgroup/login/cgroup.procs; "+ // nsenter keeps its cgroup and capabilities
		"cd /; setpriv --bounding-set -sys_module setsid /usr/local/bin/workload memory -size 8MiB -ask /run/ask -echo 0.0.0.0:7351 </dev/null >/dev/null 2>&1 & echo $!")
	a(0, "LISTEN", untilSuccess("ss -Hltn sport 7351 | grep ."))
	clients := dialAll(ctx, t, at, 3)
	mustServe(t, clients, func() {
		a(0, "Moved "+pid, "migratectl move --to host-b "+pid)
		b(0, "workload", "cat /proc/"+pid+"/comm")
	})
	if err := clients.End(); err != nil {
		t.Error(err)
	}

	a(0, `(?s)migrate-agent.*migrate-coordinator`, "ls /etc/systemd/system/multi-user.target.wants")
	a(0, "pagurus", "ps -o user= -p $(systemctl show -P MainPID migrate-coordinator)")
	a(0, `^ok`, "curl -sS --noproxy '*' --cacert /etc/pagurus/ca.pem https://10.77.0.1:7414/healthz")
	a(0, `expiry.*host-b`, "cd /etc/pagurus; "+untilSuccess("curl -sS --noproxy '*' --cacert ca.pem --cert operator.pem --key operator.key https://10.77.0.1:7413/metrics | grep 'expiry.*host-b'"))
	a(0, "host-b", "migratectl --server https://10.77.0.1 hosts")

	c(2, "already used by host-b", joinB)
	c(2, "expired at", a(0, joinPattern, "migratectl join-token --ttl 1ns"))
	foreign := c(0, joinPattern, "migratectl init"+patiently)
	b(2, "belongs to another cluster", foreign)
	b(2, "already joined", "migratectl init")
	joinC := a(0, joinPattern, "migratectl join-token --role coordinator --ttl 1h")
	c(0, "", c(2, resetPattern, joinC))
	c(2, "the token is for another cluster", strings.Replace(foreign, "10.77.0.3", "10.77.0.1", 1))
	c(0, "host-c is ready", joinC+patiently)
	c(0, `Coordinators: 2 alive`, "test ! -e /etc/pagurus/ca.key; migratectl status")

	// Every daemon learns of a removal, and the host can return by following the hint.
	a(0, "Removed host-c", "migratectl hosts rm host-c")
	b(0, "host-c", untilSuccess("grep -s host-c /var/lib/pagurus-agent/revoked-hosts"))
	c(1, "bad certificate|reset|broken pipe", "migratectl --server 10.77.0.1 --patience 1ms hosts")
	joinC = a(0, joinPattern, "migratectl join-token --ttl 1h")
	c(0, "", c(2, "was removed.*"+resetPattern, joinC))
	c(0, "host-c is ready", joinC+patiently)

	b(0, "", `nft 'add table inet fw; add chain inet fw in { type filter hook input priority 0; }; add rule inet fw in tcp dport 7422 reject with tcp reset'`)
	commands := b(2, `(?s)warning +permission.*host-a cannot reach the page port of host-b.*?(nft insert .*udp dport '\{7420,7422\}' accept)`, "migratectl doctor")
	b(0, "", commands)
	a(0, `(?s)may migrate any process.*open in both directions between host-a and 2 of 2`, "migratectl doctor")
}

// TestInitAndJoinWithoutSystemd also covers repeated commands, promotion and renewal.
func TestInitAndJoinWithoutSystemd(t *testing.T) {
	ctx := limit(t, time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true, Hosts: 2})
	var shells []rootShell
	for _, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", bareHost+"cp $0/migrate* /usr/local/bin", bed.Bin)
		shells = append(shells, newRootShell(ctx, t, func(ctx context.Context, script string) (string, error) {
			return h.Exec(ctx, "sh", "-ec", "PATH=/usr/local/bin:/usr/bin; exec 2>&1; "+script)
		}))
	}
	a, b := shells[0], shells[1]
	a(2, "not an address of this host", "migratectl init --advertise 10.77.0.2")
	a(0, "", a(2, "existing cluster.*"+resetPattern, "touch /etc/pagurus/agent.toml; migratectl init"))
	command := a(0, joinPattern, "migratectl init"+patiently)
	b(0, "host-b is ready", `printf '\357\273\277%s\r\n' `+strings.Fields(command)[4]+" | migratectl join https://10.77.0.1/"+patiently)
	b(0, `^agent.key\ngossip.key\s*$`, "cd /etc/pagurus; ls *.key")
	for repeated, shell := range map[string]rootShell{"migratectl init": a, command: b} {
		shell(0, "is ready", fileDigests+" >/run/before; "+repeated+patiently+"; "+fileDigests+" | diff - /run/before")
		shell(2, "already set up", repeated+" --name other")
	}
	if testing.Short() {
		return
	}

	b(0, "Restarting", "echo "+a(0, joinPattern, "migratectl join-token --role operator")+" >/run/token; migratectl join 10.77.0.1 --token-file /run/token"+patiently)
	pid := b(0, `\d+`, "cd /; setsid sleep 10000 </dev/null >/dev/null 2>&1 & echo $!")
	b(0, "Replaced the existing file", untilSuccess("grep sleep /proc/"+pid+"/comm")+"; touch /run/saved; migratectl checkpoint --out /run/saved "+pid)
	b(0, `(?s)issued by this cluster's CA.*/sleep`, "migratectl inspect /run/saved")
	b(0, "Moved", "migratectl move --to HOST-A --user root "+pid)

	checkRenewal(ctx, t, a, b)
	b(0, "", b(2, resetPattern, "migratectl init")+"; ! pgrep migrate-agent")
}

// checkRenewal replaces certificates with older ones, and expects new ones.
func checkRenewal(ctx context.Context, t *testing.T, a, b rootShell) {
	read := func(host, name string) []byte { return []byte(on(ctx, t, host, "cat", "/etc/pagurus/"+name)) }
	authority, err := trust.ParseAuthority(read("host-a", "ca.pem"), read("host-a", "ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	age := func(host, name string, left time.Duration) {
		claims, err := trust.ParseClaims(read(host, name))
		claims.Issued, claims.Expires = time.Now().Add(-24*time.Hour), time.Now().Add(left)
		aged, signErr := authority.Sign(claims)
		if err := errors.Join(err, signErr); err != nil {
			t.Fatal(err)
		}
		on(ctx, t, host, "sh", "-ec", `cd /etc/pagurus; umask 022; echo "$1" >aged; mv aged $0`, name, string(aged))
	}
	files := []string{"agent.pem", "operator.pem", "coordinator.pem"}
	for _, name := range files {
		age("host-a", name, 24*time.Hour)
	}
	for _, name := range files {
		if err := testbed.Await(ctx, "renewal of "+name, func() (bool, error) {
			claims, err := trust.ParseClaims(read("host-a", name))
			return time.Until(claims.Expires) > 300*24*time.Hour && (name != "coordinator.pem" || len(claims.Addresses) == 1), err
		}); err != nil {
			t.Fatal(err)
		}
	}
	age("host-a", "coordinator.pem", -time.Hour)
	a(0, "is ready", "migratectl init"+patiently)
	a(0, "0 failures", "migratectl doctor --server 10.77.0.1")

	// A host that was off until its certificates expired. Its configured coordinator is gone too.
	b(0, "", "pid=$(cat /run/migrate-agent.pid); kill $pid; tail --pid=$pid -f /dev/null; sed -i s/:7410/:7409/ /etc/pagurus/agent.toml")
	age("host-b", "agent.pem", -time.Hour)
	age("host-b", "operator.pem", -time.Hour)
	b(2, "--role operator", a(0, joinPattern, "migratectl join-token"))
	b(0, "is ready", a(0, joinPattern, "migratectl join-token --role operator")+patiently)
}
