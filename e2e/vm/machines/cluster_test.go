package machines

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

var hold = flag.Bool("hold", false, "keep the machines of a failed test running until SIGINT or SIGTERM")

// commandTimeout only catches hangs. Emulated machines are slow.
const commandTimeout = 15 * time.Minute

// A cluster is two machines with the package installed, after init on a and join on b.
type cluster struct {
	*Network
	a, b host
	dist string // the package and the counter program
}

// A host runs commands for a test.
type host struct {
	*Machine
	t *testing.T
}

// with returns the cluster for a subtest.
func (c cluster) with(t *testing.T) cluster {
	c.a.t, c.b.t = t, t
	return c
}

// newCluster boots host-a and host-b with two kernel series, and follows docs/cluster.md.
func newCluster(t *testing.T, d Distribution, seriesA, seriesB string) cluster {
	t.Helper()
	testenv.Long(t)
	testenv.Root(t)
	for _, tool := range []string{"qemu-system-x86_64", "qemu-img", "mmdebstrap", "mkfs.ext4", "ssh", "ip", "dpkg-deb"} {
		testenv.Tool(t, tool)
	}
	cache, err := os.UserCacheDir()
	check(t, err)
	image, err := d.Image(t.Context(), filepath.Join(cache, "pagurus", "machines"))
	check(t, err)
	c := cluster{dist: buildPackage(t)}
	c.Network, err = NewNetwork(t.Context())
	check(t, err)
	t.Cleanup(func() { _ = c.Close() })
	dir := t.TempDir()
	for i, h := range []*host{&c.a, &c.b} {
		h.t = t
		h.Machine, err = c.Start(t.Context(), i, image, []string{seriesA, seriesB}[i], dir)
		check(t, err)
		t.Cleanup(h.Stop)
	}
	t.Cleanup(c.explainFailure)

	c.a.wait()
	c.b.wait()
	c.upload("pagurus_1_amd64.deb", "/tmp/pagurus.deb")
	c.both("dpkg --install /tmp/pagurus.deb")
	c.a.sh("migratectl init")
	c.b.feed("migratectl join host-a", strings.NewReader(c.a.sh("migratectl join-token --role operator")))
	return c
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func buildPackage(t *testing.T) string {
	t.Helper()
	dist := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `
		go build -o "$0/" ./cmd/migratectl ./cmd/migrate-agent ./cmd/migrate-coordinator ./e2e/vm/machines/counter
		cp e2e/vm/machines/testdata/* e2e/testdata/services/* "$0"
		deploy/package "$0" "$0" 1`, dist)
	build.Dir, build.Env = "../../..", append(os.Environ(), "CGO_ENABLED=0", "COMPRESS=1")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building the package: %v\n%s", err, out)
	}
	return dist
}

// explainFailure logs the end of each machine's console and journal, and honours -hold.
func (c cluster) explainFailure() {
	t := c.a.t
	if !t.Failed() {
		return
	}
	for _, h := range []host{c.a, c.b} {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		journal, err := h.Run(ctx, "journalctl --no-hostname --lines 40", nil)
		cancel()
		console, consoleErr := h.Console()
		t.Logf("%s (%v)\nconsole:\n%s\njournal:\n%s", h.Name, errors.Join(err, consoleErr), console[max(0, len(console)-2000):], journal)
	}
	if *hold {
		ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
		defer stop()
		fmt.Fprintf(os.Stderr, "Holding. Log in with: nsenter --net=/proc/%d/fd/%d ssh -F %s host-a\n", os.Getpid(), c.namespace.Fd(), c.a.SSHConfig())
		<-ctx.Done()
	}
}

// upload copies a file from dist to both machines.
func (c cluster) upload(name, to string) {
	c.a.t.Helper()
	for _, h := range []host{c.a, c.b} {
		file, err := os.Open(filepath.Join(c.dist, name))
		check(h.t, err)
		defer file.Close()
		h.feed("install -D /dev/stdin "+to, file)
	}
}

// both runs a script on both machines at once.
func (c cluster) both(script string) {
	c.a.t.Helper()
	var group errgroup.Group
	for _, h := range []host{c.a, c.b} {
		group.Go(func() error {
			_, err := h.run(script, nil)
			return err
		})
	}
	check(c.a.t, group.Wait())
}

func (h host) wait() {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), commandTimeout)
	defer cancel()
	start := time.Now()
	check(h.t, h.Wait(ctx))
	h.t.Logf("%s is up after %.0f s", h.Name, time.Since(start).Seconds())
}

// reboot reboots the machine and waits until it accepts logins.
func (h host) reboot() {
	h.t.Helper()
	boots := h.Boots()
	_, _ = h.run("systemctl reboot", nil) // the connection may break first
	for deadline := time.Now().Add(commandTimeout); h.Boots() == boots; <-time.After(time.Second) {
		if time.Now().After(deadline) {
			h.t.Fatalf("%s does not reboot", h.Name)
		}
	}
}

func (h host) run(script string, stdin io.Reader) (string, error) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), commandTimeout)
	defer cancel()
	start := time.Now()
	out, err := h.Run(ctx, script, stdin)
	h.t.Logf("%s# %s (%.0f s)\n%s", h.Name, strings.TrimSpace(script), time.Since(start).Seconds(), out)
	if err != nil {
		err = fmt.Errorf("%s: %w", h.Name, err)
	}
	return strings.TrimSpace(out), err
}

// sh runs a script that must succeed, and returns its output.
func (h host) sh(script string) string {
	h.t.Helper()
	return h.feed(script, nil)
}

func (h host) feed(script string, stdin io.Reader) string {
	h.t.Helper()
	out, err := h.run(script, stdin)
	check(h.t, err)
	return out
}

// want runs a script that must succeed with the given output.
func (h host) want(script, want string) {
	h.t.Helper()
	if got := h.sh(script); got != want {
		h.t.Errorf("%s: %s printed %q, want %q", h.Name, script, got, want)
	}
}

// fails runs a script that must exit with a code, and returns its output.
func (h host) fails(code int, script string) string {
	h.t.Helper()
	out, err := h.run(script, nil)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != code {
		h.t.Fatalf("%s: got %v, want exit code %d", script, err, code)
	}
	return out
}

// hint returns the part of a command's output that a pattern's first group matches.
func hint(t *testing.T, output, pattern string) string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(output)
	if found == nil {
		t.Fatalf("the output has no hint that matches %s", pattern)
	}
	return found[1]
}

// wantNoLeftovers checks that no packet hold outlives its migration. A destination keeps one for a few seconds.
func (c cluster) wantNoLeftovers() {
	c.a.t.Helper()
	c.both(`timeout 120 sh -c 'while nft list tables | grep -q pagurus-hold; do sleep 1; done' || { nft list tables; false; }`)
}

// wantNoDenials checks the kernel's log of the current boot. Without auditd, AppArmor logs there.
func (c cluster) wantNoDenials() {
	c.a.t.Helper()
	for _, h := range []host{c.a, c.b} {
		h.want(`dmesg | sed -n '/apparmor="DENIED"/p'`, "")
	}
}
