package e2e

import (
	"flag"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

var oldRevision = flag.String("old", "", "the revision of git that TestMixedVersions builds, which takes minutes")

// TestMixedVersions upgrades a cluster of an earlier revision daemon by daemon, agents first and coordinators first. At each step a
// server moves there and back with its clients, or is refused as that of another version.
func TestMixedVersions(t *testing.T) {
	if *oldRevision == "" {
		t.Skip("it builds an earlier revision: make test-versions")
	}
	old := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `git clone -q --shared --no-checkout .. $0/tree; git -C $0/tree checkout -q $(git rev-parse "$1")
		CGO_ENABLED=0 go -C $0/tree build -o $0/ ./cmd/...; $0/migrate-agent --version`, old, *oldRevision)
	build.Stdout, build.Stderr = t.Output(), os.Stderr
	if err := build.Run(); err != nil {
		t.Fatal(err)
	}
	for _, order := range [][]string{{"agent", "coordinator"}, {"coordinator", "agent"}} {
		t.Run(order[0]+"s first", func(t *testing.T) {
			ctx := limit(t, 10*time.Minute)
			anotherLabWith(ctx, t, lab.Options{Bin: old})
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
						t.Logf("upgrading the %s of %s", daemon, h.Name())
						config := strings.TrimSuffix(h.Daemon(daemon).Log(), ".log") + ".toml"
						if err := h.Daemon(daemon).Run(ctx, filepath.Join(bed.Bin, "migrate-"+daemon), "--config", config); err != nil {
							t.Fatal(err)
						}
						awaitWhole(ctx, t)
						thereAndBack(daemon == "agent" && h.Name() == "host-a")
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
