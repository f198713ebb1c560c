package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// Without retries: a request that is sent where the server is no longer is an error that a client sees.
const haproxyConfig = `
global
	stats socket /run/haproxy/admin.sock mode 600 level admin
	maxconn 50
defaults
	mode http
	retries 0
	timeout connect 30s
	timeout client 30s
	timeout server 30s
frontend web
	bind :8080
	default_backend web
backend web
	server moves 10.77.0.1:8081 weight 10
	server stays 10.77.0.3:8082 weight 10
`

// witness is a hook that notes its call, and on what host it runs. At pre-freeze it waits for the test.
const witness = `#!/bin/sh
cat >"$0.$1"
[ "$1" != pre-freeze ] || until [ -e "$0.go" ]; do sleep 0.02; done
hostname >"$0.$1.host"
`

// installHooks puts the examples where the agents look, and returns that directory.
func installHooks(t *testing.T) string {
	t.Helper()
	dir := bed.Lab.HooksDir()
	err := errors.Join(os.CopyFS(dir, os.DirFS("../examples/hooks")), os.WriteFile(filepath.Join(dir, "witness"), []byte(witness), 0o700))
	for _, name := range []string{"", "haproxy", "route", "veto"} {
		err = errors.Join(err, os.Chmod(filepath.Join(dir, name), 0o755)) // whatever the umask is
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func setHook(ctx context.Context, t *testing.T, args string) {
	t.Helper()
	if code, stderr, err := bed.Run(ctx, nil, strings.Fields("hook set "+args)...); err != nil || code != 0 {
		t.Fatalf("%s: exit code %d, %v: %s", args, code, err, stderr)
	}
}

// toldAll waits until the hooks of a migration have heard of its end. All must have taken what they were told, but for a veto.
func toldAll(ctx context.Context, t *testing.T, id string) {
	t.Helper()
	var log api.Deliveries
	err := testbed.Await(ctx, "hooks to hear of the end", func() (bool, error) {
		_, _, err := bed.Run(ctx, &log, "hook", "log", id)
		return len(log.Migrations) == 1 && log.Migrations[0].Over, err
	})
	if err != nil {
		t.Fatalf("%v: %+v", err, log)
	}
	for _, d := range log.Migrations[0].Deliveries {
		if d.Result != migrate.ResultDelivered && d.Result != migrate.ResultVetoed {
			t.Errorf("%+v", d)
		}
	}
}

// TestHookExamples moves a server that has no address of its own from behind HAProxy, with all of examples/hooks.
func TestHookExamples(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"python3", "haproxy", "dnsmasq"} {
		need(t, program)
	}
	ctx := limit(t, 5*time.Minute)
	anotherLab(ctx, t) // whose end is that of all that is started here
	dir := installHooks(t)
	launch := func(host, line string) *testbed.Process {
		t.Helper()
		p, err := bed.Start(ctx, host, "sh", "-c", strings.NewReplacer("HOOKS", dir, "BACKEND", script(t, "backend.py")).Replace(line))
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	if err := os.WriteFile(filepath.Join(dir, "haproxy.cfg"), []byte(haproxyConfig), 0o600); err != nil {
		t.Fatal(err)
	}
	p := launch("host-a", "exec python3 BACKEND 8081 moves $ASK")
	launch("host-c", "exec python3 BACKEND 8082 stays")
	launch("host-c", "mkdir -p /run/haproxy && haproxy -D -f HOOKS/haproxy.cfg && echo ready && exec sleep 1000")
	launch("host-c", "mkdir /run/names && dnsmasq --conf-file=/dev/null --user=root --pid-file= --no-resolv --no-hosts --hostsdir=/run/names && "+
		"head -c 32 /dev/urandom | base64 >HOOKS/secret && exec HOOKS/registry 10.77.0.3:8099 HOOKS/secret /run/names")
	setHook(ctx, t, "web.moves --user 0 --command 8081 --at pre-move,post-move,aborted --program haproxy --host host-c --timeout 1m")
	setHook(ctx, t, "moves.test --at post-move,aborted --url http://10.77.0.3:8099/ --secret-file "+filepath.Join(dir, "secret"))
	setHook(ctx, t, "backup --at pre-move,pre-freeze --program veto --timeout 1m")
	setHook(ctx, t, "runs --at pre-move,pre-freeze,post-move --program witness --timeout 2m")
	setHook(ctx, t, "frozen --at post-freeze,pre-resume --program witness --timeout 10s")

	var moves, stays atomic.Int64
	asking, stop := context.WithCancel(ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for range 3 {
		clients.Go(func() { askHAProxy(asking, t, map[string]*atomic.Int64{"moves": &moves, "stays": &stays}) })
	}
	answers := func(n *atomic.Int64) {
		t.Helper()
		had := n.Load()
		if err := testbed.Await(ctx, "answers through HAProxy", func() (bool, error) { return n.Load() > had+10 || t.Failed(), nil }); err != nil {
			t.Fatal(err)
		}
	}
	answers(&moves)

	// Vetoed, it gets its weight back.
	launch("host-a", "echo the backup runs >/run/pagurus-veto && echo ready && exec sleep 1000")
	r, err := bed.Move(ctx, p, "host-b")
	if err != nil || r.State != migrate.StateRefused || r.Blockers[0].Code != migrate.CodeVetoed || !strings.Contains(r.Stderr, "hook backup vetoed the migration at pre-move: the backup runs") {
		t.Fatalf("%+v, %v", r, err)
	}
	toldAll(ctx, t, r.ID)
	answers(&moves)
	mustResolve(ctx, t, "10.77.0.1")
	launch("host-a", "rm /run/pagurus-veto && echo ready && exec sleep 1000")

	// While a hook keeps it from being frozen it gets no request, and the hook is no process that a drain would take.
	clients.Go(func() {
		defer os.WriteFile(filepath.Join(dir, "witness.go"), nil, 0o600) //nolint:errcheck // the move fails then
		err := testbed.Await(asking, "pre-freeze", func() (bool, error) {
			_, err := os.Stat(filepath.Join(dir, "witness.pre-freeze"))
			return err == nil, nil
		})
		had, others := moves.Load(), stays.Load()
		err = errors.Join(err, testbed.Await(asking, "the other server's answers", func() (bool, error) { return stays.Load() > others+30, nil }))
		var list api.Processes
		_, _, listErr := bed.Run(asking, &list, "ps")
		if err = errors.Join(err, listErr); err != nil || moves.Load() > had+3 || strings.Contains(fmt.Sprint(list), "witness") {
			t.Errorf("%v; %d answers, of which each client may have had one on its way; %+v", err, moves.Load()-had, list)
		}
	})
	done := moved(ctx, t, p, "host-b")
	toldAll(ctx, t, done.ID)
	answers(&moves)
	mustResolve(ctx, t, "10.77.0.2")
	for point, host := range map[migrate.Point]string{
		migrate.PreMove: "host-a", migrate.PreFreeze: "host-a", migrate.PostFreeze: "host-a", migrate.PreResume: "host-b", migrate.PostMove: "host-b",
	} {
		var call migrate.HookCall
		text, _ := os.ReadFile(filepath.Join(dir, "witness."+string(point)))
		ran, _ := os.ReadFile(filepath.Join(dir, "witness."+string(point)+".host"))
		if err := json.Unmarshal(text, &call); err != nil || call.Migration != done.ID || string(ran) != host+"\n" ||
			call.PredictedDowntimeMS <= 0 || (call.DowntimeMS == done.DowntimeMS) != (point == migrate.PostMove) {
			t.Errorf("at %s %q gets %s", point, ran, text)
		}
	}

	done = moved(ctx, t, p, "host-a")
	toldAll(ctx, t, done.ID)
	answers(&moves)
	mustResolve(ctx, t, "10.77.0.1")
	t.Logf("%d answers of the server that has moved, %d of the other", moves.Load(), stays.Load())
}

// askHAProxy counts who answers, until ctx ends.
func askHAProxy(ctx context.Context, t *testing.T, counts map[string]*atomic.Int64) {
	client := &http.Client{Transport: &http.Transport{DialContext: func(_ context.Context, network, address string) (conn net.Conn, err error) {
		err = bed.Within("host-c", func() (err error) {
			conn, err = net.Dial(network, address)
			return err
		})
		return conn, err
	}}}
	defer client.CloseIdleConnections()
	for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
		resp, err := client.Get("http://10.77.0.3:8080/")
		if err != nil {
			t.Error(err)
			return
		}
		name, err := io.ReadAll(resp.Body)
		if resp.Body.Close(); err != nil || counts[string(name)] == nil {
			t.Errorf("a client gets %s: %s, %v", resp.Status, name, err)
			return
		}
		counts[string(name)].Add(1)
	}
}

// mustResolve waits until dnsmasq has read the registry's file.
func mustResolve(ctx context.Context, t *testing.T, want string) {
	t.Helper()
	var answer *dns.Msg
	err := testbed.Await(ctx, "moves.test to be "+want, func() (bool, error) {
		_ = bed.Within("host-b", func() (err error) { // or it is asked again
			answer, err = dns.Exchange(new(dns.Msg).SetQuestion("moves.test.", dns.TypeA), "10.77.0.3:53")
			return err
		})
		return answer != nil && len(answer.Answer) == 1 && strings.HasSuffix(answer.Answer[0].String(), want), nil
	})
	if err != nil {
		t.Fatalf("%v: %v", err, answer)
	}
}
