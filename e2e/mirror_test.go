package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A mirror is testdata/mirror.py, with the other ends of its connections on the client host.
type mirror struct {
	t     *testing.T
	ctx   context.Context
	host  string
	pid   int
	log   string
	conns []net.Conn
}

var labHosts = []string{"host-a", "host-b", "host-c"}

// networkLab gives the test a lab of its own, whose network it may change.
func networkLab(t *testing.T, p lab.Profile) context.Context {
	t.Helper()
	for _, program := range []string{"python3", "nft", "ip"} {
		need(t, program)
	}
	ctx := limit(t, 3*testenv.Timeout)
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, Profile: p, Coordinators: 1})
	for _, name := range labHosts {
		on(ctx, t, name, "sh", "-c", "f=/proc/sys/net/netfilter/nf_conntrack_tcp_loose; [ ! -e $f ] || echo 0 >$f")
	}
	return ctx
}

// addRule puts one rule into a new table, and returns a function that deletes the table.
func addRule(ctx context.Context, t *testing.T, name, family, hook, rule string) (remove func()) {
	t.Helper()
	table := family + " test" + rand.Text()
	on(ctx, t, name, "nft", fmt.Sprintf("table %s { chain c { type %s; %s; }; }", table, hook, rule))
	return func() { on(ctx, t, name, "nft", "delete table "+table) }
}

func startMirror(ctx context.Context, t *testing.T, args ...any) *mirror {
	t.Helper()
	command := append([]string{"python3", script(t, "mirror.py")}, strings.Fields(fmt.Sprintln(args...))...)
	p, err := host(t, "host-a").Start(ctx, lab.Command{Args: command})
	if err != nil {
		t.Fatal(err)
	}
	m := &mirror{t: t, ctx: ctx, host: "host-a", pid: p.PID, log: p.Log}
	t.Cleanup(func() {
		for _, conn := range m.conns {
			conn.Close()
		}
		end(context.WithoutCancel(ctx), t, m.host, m.pid)
	})
	m.awaitOutput("ready")
	return m
}

func (m *mirror) awaitOutput(want string) {
	m.t.Helper()
	err := testbed.Await(m.ctx, "the output "+want, func() (bool, error) {
		out, err := os.ReadFile(m.log)
		if bytes.Contains(out, []byte("Traceback")) {
			err = errors.New(string(out))
		}
		return bytes.Contains(out, []byte(want)), err
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

// listeningMirror starts a server on host-a, and connects to it once at each endpoint.
func listeningMirror(ctx context.Context, t *testing.T, port int, at ...string) *mirror {
	t.Helper()
	m := startMirror(ctx, t, "listen", port)
	for _, endpoint := range at {
		m.conns = append(m.conns, dialOnce(t, netip.MustParseAddrPort(endpoint)))
	}
	m.mustEcho()
	return m
}

// connectingMirror starts a program on host-a that opens n connections from a local address.
func connectingMirror(ctx context.Context, t *testing.T, local string, n int) *mirror {
	t.Helper()
	var listener net.Listener
	if err := within(t, "client", func() (err error) { listener, err = net.Listen("tcp4", ":9100"); return err }); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	m := startMirror(ctx, t, "connect", local, host(t, "client").Address(), 9100, n)
	for range n {
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		m.conns = append(m.conns, conn)
	}
	return m
}

// mustEcho exchanges 8 MiB in all: full-size segments, and more than a TCP window.
func (m *mirror) mustEcho() {
	m.t.Helper()
	for _, conn := range m.conns {
		sent := make([]byte, 8<<20/len(m.conns))
		_, _ = rand.Read(sent)
		_ = conn.SetDeadline(time.Now().Add(testenv.Timeout))
		go func() { _, _ = conn.Write(sent) }() // the read fails too
		got := make([]byte, len(sent))
		if n, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
			m.t.Fatalf("connection to %v on %s: %d of %d bytes, %v%s", conn.RemoteAddr(), m.host, n, len(sent), err, bed.Logs(labHosts...))
		}
	}
}

func (m *mirror) command(verb, to string) string {
	return fmt.Sprintf("%s %d --from %s --to %s ", verb, m.pid, m.host, to)
}

// visit migrates it to each host in turn, and checks the connections there.
func (m *mirror) visit(hosts ...string) (last migrate.Report) {
	m.t.Helper()
	for _, to := range hosts {
		last = migrate.Report{}
		code, stderr, err := bed.Run(m.ctx, &last, strings.Fields(m.command("move", to))...)
		if err != nil || code != 0 || last.Reason != "" {
			m.t.Fatalf("moving to %s: exit code %d, %v: %s %s", to, code, err, last.Reason, stderr)
		}
		m.host = to
		m.mustEcho()
	}
	return last
}

func (m *mirror) roundTrip() {
	m.t.Helper()
	m.visit("host-b", "host-c", "host-a")
}
