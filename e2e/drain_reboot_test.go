package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// mustPrint runs migratectl and checks its exit code and text output.
func mustPrint(ctx context.Context, t *testing.T, args string, code int, want ...string) {
	t.Helper()
	cmd := bed.Command(ctx, strings.Fields(args)...)
	out, err := cmd.CombinedOutput()
	if t.Logf("$ migratectl %s\n%s", args, out); cmd.ProcessState.ExitCode() != code {
		t.Fatalf("%v, want exit code %d", err, code)
	}
	for _, text := range want {
		if !strings.Contains(string(out), text) {
			t.Errorf("the output lacks %q", text)
		}
	}
}

// launchEcho starts an echo server on host-a that lives as long as the lab.
func launchEcho(ctx context.Context, t *testing.T, listen string) *testbed.Process {
	t.Helper()
	p, err := bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-size", "4MiB", "-threads", "1", "-rate", "200", "-echo", listen, "-ask", "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func drainStatus(ctx context.Context, t *testing.T) (d migrate.Drain) {
	t.Helper()
	if code, stderr, err := bed.Run(ctx, &d, "drains", "host-a"); err != nil || code != 0 {
		t.Fatalf("exit code %d, %v: %s", code, err, stderr)
	}
	return d
}

// mustEcho makes one request over a new connection and closes it.
func mustEcho(ctx context.Context, t *testing.T, at string) {
	t.Helper()
	client := dialAll(ctx, t, netip.MustParseAddrPort(at), 1)[0]
	if err := errors.Join(client.Ask(), client.End()); err != nil {
		t.Fatal(err)
	}
}

func TestDrainStillForwards(t *testing.T) {
	ctx := limit(t, testenv.Timeout)
	anotherLab(ctx, t)
	launchEcho(ctx, t, "0.0.0.0:7352")
	clients := dialAll(ctx, t, netip.AddrPortFrom(host(t, "host-a").Address(), 7352), 2)
	mustServe(t, clients, func() {
		mustPrint(ctx, t, "drain host-a", 2, "warning: forwarded", "still forwards 2 connections", "migratectl drain host-a --wait")
		if d := drainStatus(ctx, t); d.SafeToReboot || d.Remaining.Connections != 2 || len(d.Findings) != 1 {
			t.Errorf("%+v", d)
		}
		mustPrint(ctx, t, "drain host-a --wait --deadline 1s", 3, "still forwards 2 connections")
	})
	if err := clients.End(); err != nil {
		t.Fatal(err)
	}
	mustPrint(ctx, t, "drain host-a --wait", 0, "host-a is safe to reboot")
	if err := host(t, "host-a").Daemon("agent").Stop(ctx); err != nil {
		t.Fatal(err)
	}
	if d := drainStatus(ctx, t); d.SafeToReboot || d.Remaining.Error == "" {
		t.Errorf("without an agent: %+v", d)
	}
}

func TestDrainStillRelays(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, testenv.Timeout)
	anotherLab(ctx, t)
	p := startPipeline(ctx, t, "cat", "-")
	moved(ctx, t, p.Process, "host-b")
	mustPrint(ctx, t, "policy set all --never", 0)
	mustPrint(ctx, t, "drain host-a", 2, "host-a still relays")
	p.mustArrive(ctx, t)
	if err := p.whole.End(ctx, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	mustPrint(ctx, t, "drain host-a --wait", 0, "host-a is safe to reboot")
}

func TestDrainServiceAddresses(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, testenv.Timeout)
	anotherLab(ctx, t)
	const service = "10.77.0.100:7352"
	mustPrint(ctx, t, "address add 10.77.0.100/24 --host host-a", 0)
	mustPrint(ctx, t, "drain host-a", 0, "service address 10.77.0.100 remains on host-a")
	mustPrint(ctx, t, "undrain host-a", 0)

	// The only wildcard listener besides the SSH port takes the address, there and back.
	server := launchEcho(ctx, t, "0.0.0.0:7352")
	ssh := launchEcho(ctx, t, "0.0.0.0:22")
	mustPrint(ctx, t, "policy set ssh --command 0.0.0.0:22 --never", 0)
	mustPrint(ctx, t, "drain host-a --dry-run", 2, "with service address 10.77.0.100")
	mustPrint(ctx, t, "drain host-a", 2, "with service address 10.77.0.100", "No migrated process depends on host-a")
	mustEcho(ctx, t, service)
	mustPrint(ctx, t, "undrain host-a --move-back", 0, "moved back")
	mustEcho(ctx, t, service)
	end(ctx, t, "host-a", ssh.PID)

	// With two, the drain does not guess, and its hint resolves the question.
	launchEcho(ctx, t, "0.0.0.0:7353")
	hint := fmt.Sprintf("move %d --from host-a --to any --with-address 10.77.0.100", server.PID)
	mustPrint(ctx, t, "drain host-a", 2, "0 moved, 2 staying", hint, "10.77.0.100 remains")
	mustEcho(ctx, t, service)
	mustPrint(ctx, t, hint, 0)
	mustPrint(ctx, t, "drain host-a", 0, "host-a is safe to reboot")
	mustEcho(ctx, t, service)
}

func TestDrainPIDTaken(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, testenv.Timeout)
	anotherLab(ctx, t)
	taken, free := launchEcho(ctx, t, "127.0.0.1:7352"), launchEcho(ctx, t, "127.0.0.1:7353")
	squat(ctx, t, "host-b", taken.PID)
	squat(ctx, t, "host-c", taken.PID)
	if r := moved(ctx, t, free, "host-b", "--pids", "auto"); r.ToPID != 0 {
		t.Errorf("a free PID became %d", r.ToPID)
	}
	mustPrint(ctx, t, "drain host-a", 2, "--pids auto")
	mustPrint(ctx, t, fmt.Sprint("check --from host-a --to host-b --pids auto ", taken.PID), 0, "private PID namespace")
	mustPrint(ctx, t, "drain host-a --pids auto", 0, "private PID namespace", "PID on host-", "host-a is safe to reboot")
	taken.Arrived(settled(ctx, t, drainStatus(ctx, t).Trees[0].Migration))
	content(ctx, t, taken)
	mustPrint(ctx, t, "balance --pids auto", 0, "--pids auto")
	mustPrint(ctx, t, "policy set all --pids auto", 0, "pids auto")
}
