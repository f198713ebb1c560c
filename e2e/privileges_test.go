package e2e

import (
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestLeastPrivilege: coordinators are nobody, agents have the capabilities that deploy/ lists, and a user's server moves with its
// connections. What the daemons write is theirs alone, and tells no secret.
func TestLeastPrivilege(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 2*time.Minute)
	anotherLab(ctx, t)
	list, err := os.ReadFile("../deploy/migrate-agent-capabilities.conf")
	if err != nil {
		t.Fatal(err)
	}
	bounding := "-all"
	for _, name := range regexp.MustCompile(`CAP_(\w+)`).FindAllStringSubmatch(string(list), -1) {
		bounding += ",+" + strings.ToLower(name[1])
	}
	for _, h := range bed.Lab.Hosts() {
		dir := filepath.Dir(h.Daemon("agent").Log())
		if err := h.Daemon("coordinator").Stop(ctx); err != nil {
			t.Fatal(err)
		}
		on(ctx, t, h.Name(), "sh", "-ec", `cd $0; chmod a+x .. $1; chown -R nobody . ../ca.pem ../gossip.key
			sed -i 's|^http_socket.*||' coordinator.toml`, dir, bed.Bin)
		for daemon, as := range map[string][]string{
			"agent":       {"--bounding-set", bounding},
			"coordinator": {"--reuid", "nobody", "--regid", "nogroup", "--clear-groups", "--bounding-set", "-all", "--no-new-privs"},
		} {
			args := append(append([]string{"setpriv"}, as...), filepath.Join(bed.Bin, "migrate-"+daemon), "--config", filepath.Join(dir, daemon+".toml"))
			if err := h.Daemon(daemon).Run(ctx, args...); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, h := range bed.Lab.Hosts() {
		agentAnswers(ctx, t, h.Name())
	}
	at := netip.AddrPortFrom(alongFault.Addr(), 7351)
	addAddress(ctx, t, alongFault, "host-a")
	roots := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "1MiB", "-ask", "$ASK")
	p := start(ctx, t, "host-a", "sh", "-c", `chown 1000 $(dirname $0); exec setpriv --reuid 1000 --regid 1000 --clear-groups "$@" -ask $0`,
		"$ASK", "$BIN/workload", "memory", "-size", "16MiB", "-threads", "3", "-echo", at.String())
	clients := dialAll(ctx, t, at, 5)
	mustServe(t, clients, func() {
		moved(ctx, t, p, "host-b")
		moved(ctx, t, p, "host-a")
	})
	if err := clients.End(); err != nil {
		t.Error(err)
	}
	refused(ctx, t, roots, "host-b", migrate.CodePrivilege)

	dir := filepath.Dir(host(t, "host-a").Daemon("agent").Log())
	told := on(ctx, t, "host-a", "sh", "-c", `cat $0/../*/*.log $0/../*/data/audit.log /proc/[0-9]*/cmdline 2>/dev/null; :`, dir)
	for _, name := range []string{"../gossip.key", "../operator.key", "agent.key", "coordinator.key"} {
		secret, err := os.ReadFile(filepath.Join(dir, name))
		lines := strings.Split(strings.TrimPrefix(string(secret), "-----BEGIN PRIVATE KEY-----\n"), "\n")
		if err != nil || strings.Contains(told, lines[0]) || strings.Contains(told, "token=") {
			t.Errorf("%s, or a token, is in a log or a command line: %v", name, err)
		}
	}
	mustBePrivate(t, diskOf(t, "host-a", "coordinator"), (&fault{t: t}).root("host-a")+"/run/pagurus/")
}

// mustBePrivate wants the files below these directories to be their owners' alone.
func mustBePrivate(t *testing.T, dirs ...string) {
	t.Helper()
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return nil //nolint:nilerr // it has gone meanwhile
			}
			if info, err := d.Info(); err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0 {
				t.Errorf("%s has the mode %v", path, info.Mode())
			}
			return nil
		})
	}
}
