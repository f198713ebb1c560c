package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/lab"
)

const (
	node24    = "/opt/pagurus-test/bin/node"
	nodeFiles = "/srv/local/bench-node"
)

// The rows of ordinary servers and networks.
var _ = register(
	scenario{key: "routed", name: "routed address, hook of 3 s", target: 0.02, profile: lab.ProfileCloud, tools: []string{"jq"}, start: startRouted},
	scenario{key: "node", name: "Node.js 24, carried 200 MiB file", target: 0.2, flags: []string{"--carry-directory", nodeFiles}, tools: []string{node24}, start: startNode},
	scenario{key: "gunicorn", name: "Gunicorn, 4 workers", target: 0.6, flags: withService, tools: []string{"gunicorn", "curl"}, start: startGunicorn},
	scenario{key: "churn", name: "a thread for each request", target: 0.6, local: true, start: subject("churn", 50)},
	scenario{key: "mapped", name: "200 threads, shared file mapping", target: 0.6, local: true, start: subject("mapped", 200)},
)

// slowHook has the router change the route halfway through its three seconds.
const slowHook = `#!/bin/sh
sleep 1.5; jq -r '.address + " via " + .host_address' >"$0.fifo"; sleep 1.5
`

func startRouted(ctx context.Context, t *trial) (*testbed.Process, error) {
	routed, hook := netip.MustParsePrefix("10.99.0.1/32"), filepath.Join(t.Lab.HooksDir(), "slow")
	if err := errors.Join(os.MkdirAll(filepath.Dir(hook), 0o755), os.WriteFile(hook, []byte(slowHook), 0o700), unix.Mkfifo(hook+".fifo", 0o600)); err != nil {
		return nil, err
	}
	t.undo.Push("the trial", func() error { return os.Remove(hook + ".fifo") })
	if err := t.background(ctx, "router", "sh", "-c", `while read -r route; do ip route replace $route; done <>"$0"`, hook+".fifo"); err != nil {
		return nil, err
	}
	if out, err := t.Command(ctx, "hook", "set", "slow", "--at", "address-assign", "--program", "slow").CombinedOutput(); err != nil {
		return nil, fmt.Errorf("setting the address hook: %w: %s", err, out)
	}
	if err := t.serveAt(ctx, routed); err != nil {
		return nil, err
	}
	return startEcho(ctx, t, routed.Addr(), 20)
}

func startNode(ctx context.Context, t *trial) (*testbed.Process, error) {
	for _, host := range []string{"host-a", "host-b"} {
		t.undo.Push("the trial", func() error { return t.script(context.WithoutCancel(ctx), host, `rm -rf "$0"`, nodeFiles) })
	}
	if err := t.script(ctx, "host-a", `mkdir "$0"; yes | head -c 200M >"$0/log"`, nodeFiles); err != nil {
		return nil, err
	}
	const program = `const log = fs.openSync(process.argv[1], "a"); setInterval(() => fs.writeSync(log, "line\n"), 50); console.log("\nready")`
	return t.launch(ctx, clocked(node24, "-e", program, nodeFiles+"/log")...)
}

func startGunicorn(ctx context.Context, t *trial) (*testbed.Process, error) {
	if err := t.serve(ctx); err != nil {
		return nil, err
	}
	at := netip.AddrPortFrom(service.Addr(), 8000).String()
	p, err := t.launch(ctx, announced(clocked("gunicorn", "--workers", "4", "--bind", at, "wsgiref.simple_server:demo_app")...)...)
	if err != nil {
		return nil, err
	}
	if err := t.script(ctx, "client", `curl -fs --noproxy '*' --retry 30 --retry-connrefused --retry-delay 1 "$0"`, at); err != nil {
		return nil, err
	}
	return p, t.load(ctx, "sh", "-c", `exec curl -fsS --noproxy '*' --fail-early --rate 100/s "$0/[1-1000000]" >/dev/null`, at)
}

// redisRate returns the requests a second that Redis serves while a function runs, and how long that took.
func (t *trial) redisRate(ctx context.Context, while func() error) (rate float64, took time.Duration, err error) {
	client, err := t.Lab.Host("client")
	if err != nil {
		return 0, 0, err
	}
	count := func() (n float64, at time.Time, err error) {
		info, err := client.Exec(ctx, "redis-cli", "-h", service.Addr().String(), "info", "stats")
		_, rest, _ := strings.Cut(info, "total_commands_processed:")
		_, scanErr := fmt.Sscan(rest, &n)
		return n, time.Now(), cmp.Or(err, scanErr)
	}
	before, began, err1 := count()
	err2 := while()
	after, ended, err3 := count()
	return (after - before) / ended.Sub(began).Seconds(), ended.Sub(began), cmp.Or(err1, err2, err3)
}

// lostService returns the pause that would cost Redis's clients as many requests as the move does.
func lostService(ctx context.Context, t *trial, move func() error) (time.Duration, error) {
	undisturbed := func() error { <-time.After(3 * time.Second); return nil }
	before, _, err1 := t.redisRate(ctx, undisturbed)
	during, took, err2 := t.redisRate(ctx, move)
	after, _, err3 := t.redisRate(ctx, undisturbed)
	return time.Duration(float64(took) * (1 - 2*during/(before+after))), cmp.Or(err1, err2, err3)
}
