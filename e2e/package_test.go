package e2e

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestPackage sets three servers and three agents up as docs/cluster.md says, two hosts from the Debian package and one from the tarball,
// and starts one after the other again while processes move.
func TestPackage(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"dpkg-deb", "systemd-analyze", "systemd-sysusers", "man"} {
		need(t, program)
	}
	ctx := limit(t, 8*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true})
	dist := distribution(ctx, t)
	prefixes := map[string]string{"host-a": "/usr", "host-b": "/usr", "host-c": "/usr/local"}
	for i, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", install, "install", dist, prefixes[h.Name()], h.Name(), h.Address().String(), bed.Lab.Sockets()[i])
	}
	for _, name := range []string{"host-a", "host-c"} {
		checkInstalled(ctx, t, name, prefixes[name])
	}

	// The commonest mistake, which root does not notice by himself.
	if found := examined(ctx, t, "host-a", "1ms"); !slices.ContainsFunc(found, func(c doctor.Check) bool {
		return c.Verdict == doctor.Failure && strings.Contains(c.Detail, "coordinator.key: permission denied")
	}) {
		t.Errorf("the doctor does not say that the coordinator cannot read its key: %+v", found)
	}
	for _, h := range bed.Lab.Hosts() {
		on(ctx, t, h.Name(), "sh", "-ec", shareKeys)
		for _, daemon := range []string{"coordinator", "agent"} {
			startUnit(ctx, t, h, daemon, prefixes[h.Name()])
		}
	}
	awaitWhole(ctx, t)
	found := examined(ctx, t, "host-c", "2m")
	for _, topic := range []doctor.Topic{
		doctor.Configuration, doctor.Kernel, doctor.Capabilities, doctor.Limits, doctor.Time, doctor.Ports, doctor.Certificates, doctor.Cluster,
	} {
		if !slices.ContainsFunc(found, func(c doctor.Check) bool { return c.Topic == topic }) {
			t.Errorf("the doctor says nothing of %s", topic)
		}
	}
	for _, c := range found { // of the others the machine may give reason to warn
		if c.Verdict == doctor.Failure || c.Verdict == doctor.Warning && slices.Contains([]doctor.Topic{doctor.Configuration, doctor.Certificates}, c.Topic) ||
			strings.Contains(c.Detail, "is not running") || strings.Contains(c.Detail, "started from this shell") {
			t.Errorf("the doctor finds %+v", c)
		}
	}

	restartAll(ctx, t)
	checkBundle(ctx, t, "host-a", dist+"/ca")

	on(ctx, t, "host-b", "sh", "-ec", `PATH=$PATH:/usr/sbin:/sbin; dpkg --log=/dev/null --no-triggers --purge pagurus
		test ! -e /usr/bin/migratectl; test -e /etc/pagurus/agent.key; test -e /var/lib/pagurus-coordinator/audit.log`)
}

// distribution is a directory with the packages, and an authority in ca.
func distribution(ctx context.Context, t *testing.T) string {
	t.Helper()
	dist := t.TempDir()
	build := exec.CommandContext(ctx, "../deploy/package", bed.Bin, dist, "1.2.3")
	build.Env = append(os.Environ(), "COMPRESS=1")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, args := range []string{"init", "issue operator anna"} {
		on(ctx, t, "host-a", append([]string{bed.Bin + "/migratectl", "tls", "--dir", dist + "/ca"}, strings.Fields(args)...)...)
	}
	return dist
}

const shareKeys = "cd /etc/pagurus; chgrp pagurus gossip.key coordinator.key; chmod 640 gossip.key coordinator.key"

// install is what an operator does on a host, in overlays: the machine's own files stay as they are.
const install = `dist=$1 prefix=$2 host=$3 address=$4 socket=$5
	PATH=/usr/local/bin:/usr/bin:/usr/sbin:/sbin
	for dir in /usr /etc /var/lib; do
		mkdir -p /run/overlay$dir/upper /run/overlay$dir/work
		mount -t overlay -o lowerdir=$dir,upperdir=/run/overlay$dir/upper,workdir=/run/overlay$dir/work overlay $dir
	done
	rm -rf /etc/pagurus /var/lib/pagurus-*
	if [ $prefix = /usr ]; then
		dpkg --log=/dev/null --no-triggers --path-include='*' --install $dist/pagurus_1.2.3_amd64.deb
	else
		tar -C /usr/local --strip-components=1 --no-overwrite-dir -xf $dist/pagurus-1.2.3-linux-amd64.tar.gz
		systemd-sysusers pagurus.conf
		mkdir -m 755 /etc/pagurus
	fi
	cd /etc/pagurus
	cp -p $dist/ca/ca.pem $dist/ca/gossip.key .
	for who in agent-$host coordinator-$host operator-anna; do
		[ -e $dist/ca/$who.pem ] || $prefix/bin/migratectl tls --dir $dist/ca issue ${who%%-*} $host
		for kind in pem key; do cp -p $dist/ca/$who.$kind ${who%%-*}.$kind; done
	done
	for daemon in agent coordinator; do
		sed -E "s/^(host|name) = .*/\1 = \"$host\"/; s/^advertise = .*/advertise = \"$address\"/; s/192\.0\.2\./10.77.0./g
			s/^#([^ ])/\1/; s|^sockets = \[|&\"$socket\", |" $prefix/share/doc/pagurus/examples/$daemon.toml >$daemon.toml
	done
	chmod 644 *.toml *.pem`

// checkInstalled asks the programs that read units, man pages and completions what they think of them.
func checkInstalled(ctx context.Context, t *testing.T, name, prefix string) {
	t.Helper()
	sh := func(script string) string { return on(ctx, t, name, "bash", "-ec", "exec 2>&1; "+script, prefix) }
	// It ends with 0 in spite of keys and values that it does not know.
	if said := sh(`cd $0/lib/systemd/system; systemd-analyze verify --man=no migrate-agent.service migrate-coordinator.service`); strings.Contains(said, "migrate-") {
		t.Errorf("systemd-analyze on %s: %s", name, said)
	}
	for page, want := range map[string]string{
		"man1/migratectl-debug-bundle.1": "--since duration", "man1/migratectl-doctor.1": "sudo migratectl doctor --json | jq '.checks[]",
		"man8/migrate-agent.8": "\n         gossip_port = 7420", "man8/migrate-coordinator.8": "--config string",
	} {
		if said := sh(`MANWIDTH=120 LC_ALL=C man --warnings -l $0/share/man/` + page + `.gz`); !strings.Contains(said, want) || strings.Contains(said, "warning:") {
			t.Errorf("%s on %s should say %q:\n%s", page, name, want, said)
		}
	}
	const completes = `. $0/share/bash-completion/completions/migratectl; complete -p migratectl; $0/bin/migratectl __complete doc
		head -qn1 $0/share/zsh/*/_migratectl $0/share/fish/vendor_completions.d/migratectl.fish`
	if said := sh(completes); !regexp.MustCompile(`(?s)__start_migratectl migratectl\ndoctor\t.*#compdef migratectl\n# fish completion`).MatchString(said) {
		t.Errorf("completions on %s: %s", name, said)
	}
}

// startUnit starts a daemon as its unit says: that command line and user, and its directories. The sandbox is left to TestSystemd.
func startUnit(ctx context.Context, t *testing.T, h *lab.Host, daemon, prefix string) {
	t.Helper()
	unit := map[string]string{"User": "root"}
	for line := range strings.Lines(on(ctx, t, h.Name(), "cat", prefix+"/lib/systemd/system/migrate-"+daemon+".service")) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			unit[key] = value
		}
	}
	user := unit["User"]
	on(ctx, t, h.Name(), "install", "-d", "-o", user, "-g", user, "-m", unit["StateDirectoryMode"], "/var/lib/"+unit["StateDirectory"])
	on(ctx, t, h.Name(), "install", "-d", "-o", user, "-g", user, "/run/"+unit["RuntimeDirectory"])
	as := []string{"setpriv", "--reuid", user, "--regid", user, "--init-groups"}
	if err := h.Daemon(daemon).Run(ctx, append(as, strings.Fields(unit["ExecStart"])...)...); err != nil {
		t.Fatal(err)
	}
}

// patientClient asks by way of host-a's agent, and outlasts its restart.
func patientClient(t *testing.T) *api.Client {
	t.Helper()
	client, err := api.NewClient(api.Config{Socket: bed.Lab.Sockets()[0], Patience: 2 * time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// awaitWhole waits until the leader has three voters, and has heard all agents answer.
func awaitWhole(ctx context.Context, t *testing.T) {
	t.Helper()
	client := patientClient(t)
	err := testbed.Await(ctx, "all daemons", func() (bool, error) {
		servers, err := client.Servers(ctx)
		hosts, hostsErr := client.Hosts(ctx)
		return len(servers.Servers) == 3 && !slices.ContainsFunc(servers.Servers, func(s api.Server) bool { return !s.Voter || s.Status != "alive" }) &&
			len(hosts) == 3 && !slices.ContainsFunc(hosts, func(h migrate.Host) bool { return h.Kernel == "" }), errors.Join(err, hostsErr)
	})
	if err != nil {
		t.Fatal(err, bed.Logs("host-a", "host-b", "host-c"))
	}
}

// examined is what the installed doctor finds on a host.
func examined(ctx context.Context, t *testing.T, name, patience string) []doctor.Check {
	t.Helper()
	out, err := host(t, name).Exec(ctx, "env", "PATH=/usr/local/bin:/usr/bin", "migratectl", "doctor", "--json", "--server", lab.AgentSocket, "--patience", patience)
	var found struct{ Checks []doctor.Check }
	if bad := json.Unmarshal([]byte(out), &found); bad != nil {
		t.Fatal(err, bad)
	}
	exit, _ := errors.AsType[*lab.ExitError](err)
	if slices.ContainsFunc(found.Checks, func(c doctor.Check) bool { return c.Verdict == doctor.Failure }) != (exit != nil && exit.Status == 2) {
		t.Errorf("the doctor ends with %v: %s", err, out)
	}
	return found.Checks
}

// password stands in the command line of a process that moves, and in the URL of a hook.
const password = "PASSWORD-tbe8mq"

// restartAll stops and starts each daemon, while a server with clients goes round the hosts and a slow migration is in pre-copy.
func restartAll(ctx context.Context, t *testing.T) {
	t.Helper()
	client, at := patientClient(t), netip.AddrPortFrom(alongFault.Addr(), 7351)
	addAddress(ctx, t, alongFault, "host-a")
	launch := func(args ...string) *testbed.Process {
		p, err := bed.Start(ctx, "host-a", append([]string{"$BIN/workload", "memory", "-threads", "1", "-rate", "100", "-ask", "$ASK"}, args...)...)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	server, large := launch("-size", "2MiB", "-echo", at.String()), launch("-size", "64MiB")
	withPassword, err := bed.Start(ctx, "host-a", "sh", "-c", "echo ready; while :; do sleep 1000; done", "$ASK", password)
	if err != nil {
		t.Fatal(err)
	}
	moved(ctx, t, withPassword, "host-b", "--rehearse")
	await := func(ctx context.Context, id string, holds func(migrate.Report) bool) (r migrate.Report, err error) {
		err = testbed.Await(ctx, "migration "+id, func() (_ bool, err error) {
			r, err = client.Migration(ctx, id)
			return r.Settled || holds(r), err
		})
		return r, err
	}
	never := func(migrate.Report) bool { return false }

	var done atomic.Int64
	var enough atomic.Bool
	moving, movingCtx := errgroup.WithContext(ctx)
	goRound := func() error {
		next := map[string]string{"host-a": "host-b", "host-b": "host-c", "host-c": "host-a"}
		for !enough.Load() {
			r, err := client.Move(movingCtx, api.MoveRequest{PID: server.PID, From: server.Host, To: next[server.Host]})
			if err == nil {
				r, err = await(movingCtx, r.ID, never)
			}
			if t.Logf("%s to %s: %s %s", r.From, r.To, r.State, r.Reason); err != nil {
				return err
			}
			if r.State == migrate.StateDone {
				server.Arrived(r)
				done.Add(1)
			}
		}
		return nil
	}
	restart := func(h *lab.Host, daemon string) error {
		slow, err := client.Move(ctx, api.MoveRequest{
			PID: large.PID, From: "host-a", To: "host-b", Options: migrate.Options{BandwidthBytes: 128 << 10, Compress: migrate.CompressNone},
		})
		if err == nil {
			slow, err = await(ctx, slow.ID, func(r migrate.Report) bool { return r.Progress != nil })
		}
		if err != nil || slow.State != migrate.StatePrecopy {
			return errors.Join(err, fmt.Errorf("the slow migration is %s: %s", slow.State, slow.Reason))
		}
		t.Logf("starting the %s of %s again", daemon, h.Name())
		if err := errors.Join(h.Daemon(daemon).Stop(ctx), h.Daemon(daemon).Start(ctx)); err != nil {
			return err
		}
		if daemon == "coordinator" { // it has to be back before the next one goes
			on(ctx, t, h.Name(), "env", "PATH=/usr/local/bin:/usr/bin", "migratectl", "--server", "/run/pagurus-coordinator/api.sock", "--patience", "2m", "hosts")
		}
		awaitWhole(ctx, t)
		before := done.Load()
		if err := testbed.Await(movingCtx, "another move", func() (bool, error) { return done.Load() > before, nil }); err != nil {
			return err
		}
		if daemon == "coordinator" || h.Name() == "host-c" {
			if slow, err = client.Migration(ctx, slow.ID); err != nil || slow.State != migrate.StatePrecopy {
				return errors.Join(err, fmt.Errorf("the slow migration has not gone on, it is %s: %s", slow.State, slow.Reason))
			}
			if _, err := client.Cancel(ctx, slow.ID); err != nil {
				return err
			}
		}
		if slow, err = await(ctx, slow.ID, never); err != nil || slow.State != migrate.StateAborted {
			return errors.Join(err, fmt.Errorf("the slow migration is %s in the end: %s", slow.State, slow.Reason))
		}
		return nil
	}

	clients := dialAll(ctx, t, at, 2)
	mustServe(t, clients, func() {
		moving.Go(goRound)
		defer func() {
			enough.Store(true)
			if err := moving.Wait(); err != nil {
				t.Error(err)
			}
		}()
		for _, daemon := range []string{"coordinator", "agent"} {
			for _, h := range bed.Lab.Hosts() {
				if err := restart(h, daemon); err != nil {
					t.Fatalf("with the %s of %s: %v%s", daemon, h.Name(), err, bed.Logs("host-a", "host-b", "host-c"))
				}
			}
		}
	})
	moved(ctx, t, large, "host-b", "--verify")
	errs := []error{clients.End()}
	for _, p := range []*testbed.Process{server, large} {
		alone(t, p)
		content(ctx, t, p)
		errs = append(errs, p.End(ctx, unix.SIGKILL))
	}
	if err := errors.Join(errs...); err != nil {
		t.Error(err)
	}
}

// checkBundle makes one on a host that has all kinds of keys, and looks for each of them.
func checkBundle(ctx context.Context, t *testing.T, name, ca string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "bundle.tar.gz")
	h := host(t, name)
	on(ctx, t, name, "sh", "-ec", `cd $0; head -c 48 /dev/urandom | base64 >hook.key
		/usr/bin/migratectl --patience 2m hook set lb --at post-move --url https://lb.example/$1 --secret-file hook.key`, ca, password)
	on(ctx, t, name, "/usr/bin/migratectl", "debug", "bundle", "--patience", "2m", "--out", path, "--log", h.Daemon("agent").Log(), "--log", h.Daemon("coordinator").Log())
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	archive, err := io.ReadAll(unzipped)
	if err != nil {
		t.Fatal(err)
	}
	all := string(archive)
	for _, want := range []string{`gossip_key_file = "/etc/pagurus/gossip.key"`, "msg=promised", `"command": "sh"`, "pagurus_raft_term", "lb.example", "migrate-agent accepts"} {
		if !strings.Contains(all, want) {
			t.Errorf("the bundle lacks %s", want)
		}
	}
	secrets := []string{password}
	keys, _ := filepath.Glob(ca + "/*.key")
	for _, key := range keys {
		content, err := os.ReadFile(key)
		if err != nil {
			t.Fatal(err)
		}
		secrets = append(secrets, regexp.MustCompile(`\S{32,}`).FindAllString(string(content), -1)...)
	}
	for _, secret := range secrets {
		if strings.Contains(all, secret) {
			t.Errorf("the bundle has the secret %s", secret)
		}
	}
	if len(secrets) <= len(keys) || len(keys) < 10 {
		t.Errorf("%d secrets were looked for, of %v", len(secrets), keys)
	}
}
