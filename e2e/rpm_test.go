package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

// TestPackageRPM compares the RPM with the Debian package, then installs, upgrades and erases it. It uses Debian's
// rpm, on a lab host whose /usr, /etc and /var are overlays.
func TestPackageRPM(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"dpkg-deb", "rpm", "rpm2cpio", "cpio", "systemd-sysusers", "/lib/systemd/systemd"} {
		need(t, program)
	}
	ctx := limit(t, 4*time.Minute)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, NoDaemons: true})
	dist := t.TempDir()
	for _, version := range []string{"1.2.3~rc-1", "1.2.3"} {
		build := exec.CommandContext(ctx, "../deploy/package", "--rpm", bed.Bin, dist, version)
		build.Env = append(os.Environ(), "COMPRESS=1")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("building version %s: %v: %s", version, err, out)
		}
	}
	candidate, release := filepath.Join(dist, "pagurus-1.2.3~rc_1-1.x86_64.rpm"), filepath.Join(dist, "pagurus-1.2.3-1.x86_64.rpm")

	t.Run("Contents", func(t *testing.T) { checkRPMContents(ctx, t, dist, release) })
	t.Run("WithoutSystemd", func(t *testing.T) {
		on(ctx, t, "host-a", "sh", "-ec", rpmHost, "prepare", candidate, release)
		on(ctx, t, "host-a", "sh", "-ec", "PATH=/usr/bin:/usr/sbin; "+withRPM+`
			rpm --install /run/candidate.rpm; id pagurus
			rpm --upgrade /run/release.rpm; migratectl version
			rpm --erase pagurus; test ! -e /usr/bin/migratectl; test ! -e /etc/pagurus`)
	})
	t.Run("UnderSystemd", func(t *testing.T) {
		h := host(t, "host-b")
		on(ctx, t, h.Name(), "sh", "-ec", rpmHost+rpmUnits, "prepare", candidate, release)
		if err := h.Daemon("systemd").Run(ctx, "sh", "-ec", boot, "boot", "1000"); err != nil {
			t.Fatal(err)
		}
		checkRPMLifecycle(ctx, container{t, h})
	})
}

// withRPM defines rpm with a scratch database. That database knows no other package, so dependencies are not checked.
const withRPM = `rpm() {
		case $1 in -q*) ;; *) set -- --force-debian --nodeps "$@" ;; esac
		command rpm --dbpath /run/rpmdb "$@"
	}
	`

// rpmHost prepares a host that has the two RPMs and no pagurus user.
const rpmHost = bareHost + `sed -i /^pagurus:/d /etc/passwd /etc/shadow /etc/group /etc/gshadow
	cp "$1" /run/candidate.rpm; cp "$2" /run/release.rpm
	`

// rpmUnits links the package's units to where boot looks for them. The drop-in lets pagurus-pids.service start in a
// container, without changing any PIDs.
const rpmUnits = `mkdir -p /run/systemd/system/pagurus-pids.service.d; cd /run/systemd/system
	for unit in migrate-agent migrate-coordinator pagurus-pids; do ln -s /usr/lib/systemd/system/$unit.service .; done
	for target in default sysinit basic; do printf '[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\n' >$target.target; done
	printf '[Unit]\nConditionVirtualization=\n[Service]\nExecStart=\nExecStart=true\n' >pagurus-pids.service.d/test.conf`

func checkRPMContents(ctx context.Context, t *testing.T, dist, rpm string) {
	sh := func(script string) string {
		t.Helper()
		return on(ctx, t, "host-a", "bash", "-eo", "pipefail", "-c", `umask 022; cd "$1"; `+withRPM+script, "sh", dist, rpm)
	}
	for script, want := range map[string]string{
		`sha256sum --check SHA256SUMS`: "pagurus-1.2.3-linux-amd64.tar.gz: OK\npagurus-1.2.3-1.x86_64.rpm: OK\npagurus_1.2.3_amd64.deb: OK",

		`rpm -qp --qf '%{NEVRA} %{LICENSE}' "$2"`:                         "pagurus-1.2.3-1.x86_64 Apache-2.0",
		`rpm -qp --qf '[%{FILEUSERNAME}:%{FILEGROUPNAME}\n]' "$2" | uniq`: "root:root",
		`rpm -qp --requires "$2" | grep sysusers`:                         "/usr/bin/systemd-sysusers",
		`rpm -qp --scripts "$2" | grep -o '^[a-z]* scriptlet'`:            "postinstall scriptlet\npreuninstall scriptlet\npostuninstall scriptlet",
		// The RPM must not own the directories of the base system.
		`rpm -qpl "$2" | grep -v 'pagurus\|migrate'`: "/usr/lib/systemd/system/sysinit.target.wants",
	} {
		if got := sh(script); got != want {
			t.Errorf("%s:\n%s\nwant:\n%s", script, got, want)
		}
	}

	// The only difference is that Debian keeps zsh completions in another directory.
	sh(`dpkg-deb --extract pagurus_1.2.3_amd64.deb deb; mv deb/usr/share/zsh/{vendor-completions,site-functions}
		mkdir rpm; rpm2cpio "$2" | cpio --quiet -idD rpm --no-absolute-filenames`)
	list := func(dir string) []string {
		out := sh("cd " + dir + `; find . -mindepth 1 -printf '%p %M %l\n'; find . -type f -exec sha256sum {} +`)
		return slices.Sorted(strings.SplitSeq(out, "\n"))
	}
	if diff := cmp.Diff(list("deb"), list("rpm")); diff != "" {
		t.Errorf("files differ (-deb +rpm):\n%s", diff)
	}
}

func checkRPMLifecycle(ctx context.Context, c container) {
	expect := func(script, want string) {
		c.t.Helper()
		if got := c.run(ctx, withRPM+script); got != want {
			c.fail(ctx, "%s:\n%s\nwant:\n%s", script, got, want)
		}
	}
	const (
		states  = "for unit in migrate-agent migrate-coordinator pagurus-pids; do systemctl show -P ActiveState $unit; done | xargs"
		pids    = "systemctl show -P MainPID migrate-agent migrate-coordinator"
		enabled = "find /etc/systemd/system -path '*.wants/migrate-*' -printf '%f\\n' | sort | xargs"
	)
	c.await(ctx, "systemctl is-active default.target")

	// Installation creates the user and starts no daemon.
	expect("rpm --install /run/candidate.rpm 2>&1 | grep -o '^Creating user .pagurus.\\|.*scriptlet.*'", "Creating user 'pagurus'")
	expect("getent passwd pagurus | cut -d: -f6", "/var/lib/pagurus-coordinator")
	expect(states, "inactive inactive active")
	expect(enabled, "")

	// An upgrade restarts the running daemons and leaves them enabled.
	c.run(ctx, "migratectl init"+patiently)
	before := strings.Fields(c.run(ctx, pids))
	expect("rpm --upgrade /run/release.rpm; rpm -q pagurus; rpm --verify pagurus", "pagurus-1.2.3-1.x86_64")
	expect(states, "active active active")
	expect(enabled, "migrate-agent.service migrate-coordinator.service")
	if after := strings.Fields(c.run(ctx, pids)); after[0] == before[0] || after[1] == before[1] {
		c.t.Errorf("the daemons' PIDs are %v before the upgrade and %v after it", before, after)
	}
	c.await(ctx, "migratectl hosts | grep host-b")

	// It does not start a stopped daemon.
	c.run(ctx, "systemctl stop migrate-agent; "+withRPM+"rpm --reinstall /run/release.rpm")
	expect(states, "inactive active active")
	c.run(ctx, "systemctl start migrate-agent")

	// Removal stops and disables the daemons, and keeps the keys and the log.
	expect("rpm --erase pagurus", "")
	expect("pgrep '^migrate-' || true", "")
	expect(enabled, "")
	c.run(ctx, `test ! -e /usr/bin/migratectl; test ! -e /usr/share/doc/pagurus
		test -s /etc/pagurus/ca.key; test -s /var/lib/pagurus-coordinator/audit.log`)
}
