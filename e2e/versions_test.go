package e2e

import (
	"context"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

var oldRevision = flag.String("old", "", "the revision of git that TestMixedVersions builds, which takes minutes; or the absolute path of a directory with its programs")

// TestMixedVersions upgrades a cluster of an earlier revision daemon by daemon, agents first and coordinators first. At each step a
// server moves there and back with its clients, or is refused as that of another version.
func TestMixedVersions(t *testing.T) {
	if *oldRevision == "" {
		t.Skip("it builds an earlier revision: make test-versions")
	}
	old := oldPrograms(t)
	for _, order := range [][]string{{"agent", "coordinator"}, {"coordinator", "agent"}} {
		t.Run(order[0]+"s first", func(t *testing.T) {
			ctx := limit(t, 10*time.Minute)
			// Made by that revision, it has the configuration of that time.
			id := fmt.Sprint("old-", os.Getpid())
			out, upErr := exec.CommandContext(ctx, old+"/migratectl", "lab", "up", "--name", id).CombinedOutput()
			l, err := lab.Find(id)
			if err != nil {
				t.Fatalf("%v, %v: %s", upErr, err, out)
			}
			adoptLab(ctx, t, l)
			for _, h := range l.Hosts() { // an upgraded agent creates these when it starts, so they are no leftovers
				on(ctx, t, h.Name(), "sh", "-c", "umask 77; cd /run/pagurus; touch agent.sock.status; mkdir -p data/workloads/gates; for r in runc crun; do test -e data/workloads/$r || mkdir data/workloads/$r; done")
			}
			at := netip.AddrPortFrom(alongFault.Addr(), 7351)
			addAddress(ctx, t, alongFault, "host-a")
			p := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "4MiB", "-echo", at.String(), "-ask", "$ASK")
			clients := dialAll(ctx, t, at, 2)
			// Both agents are of one version when host-a and host-b have been upgraded, or neither.
			thereAndBack := func(mixed bool) {
				for _, to := range []string{"host-b", "host-a"} {
					r, err := bed.Move(ctx, p, to, "--patience", "1m")
					byName := r.State == migrate.StateRefused && len(r.Blockers) == 1 && r.Blockers[0].Code == migrate.CodeVersion
					if t.Logf("to %s: %s %s", to, r.State, r.Reason); err != nil || r.State != migrate.StateDone && (!mixed || !byName) {
						t.Fatal(err, r.Stderr, bed.Logs("host-a", "host-b", "host-c"))
					}
					if alone(t, p); byName {
						return
					}
				}
			}
			mustServe(t, clients, func() {
				thereAndBack(false)
				for _, daemon := range order {
					for _, h := range bed.Lab.Hosts() {
						upgrade(ctx, t, h, daemon, bed.Bin)
						thereAndBack(daemon == "agent" && h.Name() == "host-a")
					}
					if daemon == "coordinator" {
						hookIsNotPassedOver(ctx, t, p)
					}
					// Each command line with whatever there is by now.
					for _, bin := range []string{old, bed.Bin} {
						on(ctx, t, "host-c", bin+"/migratectl", "migrations")
					}
				}
			})
			if err := clients.End(); err != nil {
				t.Error(err)
			}
			content(ctx, t, p)
		})
	}
}

// hookIsNotPassedOver: an agent that cannot wait for one moves nothing, and that is told. Else this one stops the move.
func hookIsNotPassedOver(ctx context.Context, t *testing.T, p *testbed.Process) {
	t.Helper()
	on(ctx, t, "host-c", bed.Bin+"/migratectl", "hook", "set", "h", "--at", "pre-freeze", "--program", "missing")
	defer on(ctx, t, "host-c", bed.Bin+"/migratectl", "hook", "rm", "h")
	r, err := bed.Move(ctx, p, "host-b")
	told := regexp.MustCompile(`aborted: hook h failed|refused: version-mismatch: the agent (of|on) host-a`)
	if t.Log("with a hook:", r.State, r.Reason); err != nil || r.Code == 0 || !told.MatchString(r.Stderr) {
		t.Fatal(err, r.Stderr)
	}
	settled(ctx, t, r.ID)
	alone(t, p)
}

// TestLaterFormat gives one host this tree's agent with the next version of images. Nothing moves to it or from it, and the others go on.
func TestLaterFormat(t *testing.T) {
	if *oldRevision == "" {
		t.Skip("it builds another agent: make test-versions")
	}
	later := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `cd ..; sed 's/^const Version = /&1 + /' migrate/image/image.go >$0/image.go
		echo "{\"Replace\": {\"migrate/image/image.go\": \"$0/image.go\"}}" >$0/overlay
		CGO_ENABLED=0 go build -overlay $0/overlay -ldflags "-X $(go list ./cmd/internal/release).name=later" -o $0/ ./cmd/migrate-agent`, later)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ctx := limit(t, 5*time.Minute)
	anotherLab(ctx, t)
	upgrade(ctx, t, host(t, "host-b"), "agent", later)
	for _, trip := range [][2]string{{"host-b", "host-a"}, {"host-a", "host-b"}} {
		p := start(ctx, t, trip[0], "$BIN/workload", "memory", "-size", "1MiB", "-ask", "$ASK")
		refused(ctx, t, p, trip[1], migrate.CodeVersion)
		if r, err := bed.Move(ctx, p, trip[1]); err != nil || !strings.Contains(r.Stderr, `version "later"`) {
			t.Errorf("the version is not named: %v, %s", err, r.Stderr)
		}
		if content(ctx, t, p); p.Host == "host-a" {
			moved(ctx, t, p, "host-c")
		}
	}
}

// upgrade has a host run the daemon of another directory.
func upgrade(ctx context.Context, t *testing.T, h *lab.Host, daemon, bin string) {
	t.Helper()
	t.Logf("upgrading the %s of %s", daemon, h.Name())
	runDaemon(ctx, t, h, daemon, bin)
	awaitWhole(ctx, t)
}

// runDaemon replaces a daemon without waiting for the cluster.
func runDaemon(ctx context.Context, t *testing.T, h *lab.Host, daemon, bin string) {
	t.Helper()
	config := strings.TrimSuffix(h.Daemon(daemon).Log(), ".log") + ".toml"
	if err := h.Daemon(daemon).Run(ctx, filepath.Join(bin, "migrate-"+daemon), "--config", config); err != nil {
		t.Fatal(err)
	}
}

// oldPrograms returns their directory.
func oldPrograms(t *testing.T) string {
	t.Helper()
	if filepath.IsAbs(*oldRevision) {
		return *oldRevision
	}
	old := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `git clone -q --shared --no-checkout .. $0/tree; git -C $0/tree checkout -q $(git rev-parse "$1")
		CGO_ENABLED=0 go -C $0/tree build -buildvcs -o $0/ ./cmd/...; $0/migrate-agent --version`, old, *oldRevision)
	build.Stdout, build.Stderr = t.Output(), os.Stderr
	if err := build.Run(); err != nil {
		t.Fatal(err)
	}
	return old
}
