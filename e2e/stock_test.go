package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// These tests migrate programs with their default settings twice under load. TestInteractive
// does the same for a Python prompt, vim and ffmpeg.

// condaBin is where tools/install-deps --full puts the programs of tools/conda-packages.
const condaBin = "/opt/pagurus-test/bin/"

var stockRoute = []string{"host-b", "host-c"}

// stockLoad prepares a load on a service address of host-a.
func stockLoad(t *testing.T, last byte, programs ...string) *load {
	t.Helper()
	testenv.Long(t)
	for _, program := range programs {
		need(t, program)
	}
	ctx := limit(t, 10*time.Minute)
	p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 77, 0, last}), 24)
	addAddress(ctx, t, p, "host-a")
	return &load{t: t, ctx: ctx, at: netip.AddrPortFrom(p.Addr(), 7400), over: make(chan struct{})}
}

// during runs the clients of a load, and calls move for each host once all of them have had new answers.
func (l *load) during(clients func(*load), move func(to string)) {
	l.t.Helper()
	l.t.Cleanup(func() { l.stop(l.ctx) })
	clients(l)
	answers := func() (counts []int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, c := range l.clients {
			counts = append(counts, c.answers)
		}
		return counts
	}
	progress := func() {
		before := answers()
		awaitStock(l.ctx, l.t, "all clients to be served", func() bool {
			return l.t.Failed() || slices.EqualFunc(before, answers(), func(then, now int) bool { return now > then+10 })
		})
	}
	for _, to := range stockRoute {
		progress()
		move(to)
	}
	progress()
	l.end()
}

func awaitStock(ctx context.Context, t *testing.T, what string, done func() bool) {
	t.Helper()
	if err := testbed.Await(ctx, what, func() (bool, error) { return done(), nil }); err != nil {
		t.Fatal(err)
	}
}

func mustHaveRing(ctx context.Context, t *testing.T, p *testbed.Process) {
	t.Helper()
	if maps := on(ctx, t, p.Host, "cat", fmt.Sprintf("/proc/%d/maps", p.PID)); !strings.Contains(maps, "[io_uring]") {
		t.Fatalf("process %d does not use io_uring: %s", p.PID, p.Output())
	}
}

func TestStockNode(t *testing.T) {
	l := stockLoad(t, 171, condaBin+"node")
	// Each new connection makes libuv submit an epoll_ctl to its ring.
	p := l.start(server{args: []string{condaBin + "node", "$TESTDATA/events.js", "$AT", "$PORT"}})
	var reports []migrate.Report
	l.during(func(l *load) {
		node.load(l)
		l.client("newcomer", func(c *client) error {
			return c.numbered(5*time.Millisecond, func(text string) error {
				conn, err := l.dial()
				if err != nil {
					return err
				}
				defer conn.Close()
				fmt.Fprintf(conn, "GET /%s HTTP/1.0\r\n\r\n", text)
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					if lines.Text() == "data: 1 /"+text {
						return nil
					}
				}
				return errEnded
			})
		})
	}, func(to string) {
		reports = append(reports, moved(l.ctx, t, p, to))
		mustHaveRing(l.ctx, t, p)
	})
	if !testenv.NoFastPath() && !slices.ContainsFunc(reports, tookFastPath) {
		t.Errorf("no migration took the fast path: %+v", reports[len(reports)-1].FastPathMisses)
	}
}

// TestStockMariaDB also crashes the server at the end: its files must hold every acknowledged row.
func TestStockMariaDB(t *testing.T) {
	l := stockLoad(t, 172, "mariadbd")
	ctx, data := l.ctx, t.TempDir()
	// The small buffer pool makes InnoDB read and write pages all the time.
	options := []string{"--no-defaults", "--user=root", "--datadir=" + data, "--innodb-buffer-pool-size=8M", "--innodb-log-file-size=16M"}
	on(ctx, t, "host-a", append([]string{"mariadb-install-db"}, options...)...)
	mariadb := server{args: slices.Concat([]string{"mariadbd"}, options,
		[]string{"--socket=$FILES/sock", "--bind-address=$AT", "--port=$PORT", "--skip-grant-tables", "--skip-name-resolve"})}
	p := l.start(mariadb)
	client := fmt.Sprintf("mariadb --no-defaults --unbuffered --skip-reconnect -N -h %v -P %d", l.at.Addr(), l.at.Port())
	query := func(sql string) string { return on(ctx, t, "client", "sh", "-c", client+` -e "$0"`, sql) }
	query("create database d; create table d.t(i int primary key, r bigint, v blob, key(r))")
	stop := filepath.Join(t.TempDir(), "stop")
	writer, err := bed.Start(ctx, "client", "sh", "-c", fmt.Sprintf(`echo ready; until [ -e %s ]; do echo $((n+=1)); sleep 0.005; done |
		sed -u 's/.*/insert into d.t values(&, crc32(&), repeat(md5(&), 1000)); select &;/' | %s`, stop, client), "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.WriteFile(stop, nil, 0o644) })
	acknowledged := func() int { return strings.Count(writer.Output(), "\n") - 1 }
	moreWrites := func() {
		before := acknowledged()
		awaitStock(ctx, t, "writes", func() bool { return acknowledged() > before+300 || !writer.Alive() })
	}
	for _, to := range append(stockRoute, "host-a") {
		moreWrites()
		moved(ctx, t, p, to)
		mustHaveRing(ctx, t, p)
	}
	moreWrites()
	on(ctx, t, "client", "touch", stop)
	awaitStock(ctx, t, "the writer to end", func() bool { return !writer.Alive() })
	want := fmt.Sprint(acknowledged())
	if !strings.HasSuffix(writer.Output(), "\n"+want+"\n") {
		t.Fatalf("not all writes were acknowledged:\n%s", writer.Output())
	}
	const check = "select count(*) from d.t where r = crc32(i) and v = repeat(md5(i), 1000); check table d.t"
	want += "\nd.t\tcheck\tstatus\tOK"
	if got := query(check); got != want {
		t.Errorf("the table is %q, want %q", got, want)
	}
	crash(ctx, t, p)
	l.start(mariadb)
	if got := query(check); got != want {
		t.Errorf("after a crash the table is %q, want %q", got, want)
	}
}

// TestStockErlang migrates a named node together with epmd, and then alone.
func TestStockErlang(t *testing.T) {
	l := stockLoad(t, 173, "erl")
	ctx := l.ctx
	epmd := start(ctx, t, "host-a", "bash", "-c", `echo ready; exec -a "$0" epmd`, "$ASK")
	names := func() string {
		out, _ := host(t, epmd.Host).Exec(ctx, "epmd", "-names") // it may not listen yet
		return out
	}
	awaitStock(ctx, t, "epmd", func() bool { return strings.Contains(names(), "up and running") })
	const echo = `{ok, L} = gen_tcp:listen(%d, [binary, {ip, {%s}}, {packet, line}, {active, false}]),
		Echo = fun E(S) -> case gen_tcp:recv(S, 0) of {ok, D} -> gen_tcp:send(S, D), E(S); _ -> gen_tcp:close(S) end end,
		io:format("ready~n"), (fun A() -> {ok, S} = gen_tcp:accept(L), spawn(fun() -> Echo(S) end), A() end)().`
	p := startPeer(ctx, t, "env", "HOME=$DIR", "erl", "-noinput", "-start_epmd", "false", "-sname", "stock@localhost",
		"-eval", fmt.Sprintf(echo, l.at.Port(), strings.ReplaceAll(l.at.Addr().String(), ".", ",")), "-extra", "$ASK")
	l.during(func(l *load) {
		for i := range 5 {
			l.connected(fmt.Sprint("client ", i), func(c *client, conn net.Conn) error {
				answers := bufio.NewReader(conn)
				return c.numbered(time.Millisecond, func(text string) error {
					fmt.Fprintln(conn, text)
					if got, err := answers.ReadString('\n'); err != nil || got != text+"\n" {
						return fmt.Errorf("%q instead of %q: %w", got, text, err)
					}
					return nil
				})
			})
		}
	}, func(to string) {
		followWith(ctx, t, p, epmd, to)
		if !strings.Contains(names(), "name stock at port") {
			t.Errorf("epmd on %s has lost the node: %s", to, names())
		}
		if to == stockRoute[len(stockRoute)-1] {
			moved(ctx, t, p, "host-a", "--allow-degraded")
			awaitStock(ctx, t, "epmd to forget the node", func() bool { return !strings.Contains(names(), "name stock") })
		}
	})
}

// TestStockTcpdump captures numbered datagrams on the loopback device of whichever host it is on.
func TestStockTcpdump(t *testing.T) {
	testenv.Long(t)
	need(t, "tcpdump")
	need(t, "python3")
	ctx := limit(t, 5*time.Minute)
	const send = `import socket, sys, time
s = socket.socket(type=socket.SOCK_DGRAM)
print("ready", flush=True)
for n in range(10**9):
    s.sendto(f"<{sys.argv[2]} {n}>".encode(), ("127.0.0.1", 7412))
    time.sleep(0.005)`
	for _, name := range append(stockRoute, "host-a") {
		start(ctx, t, name, "python3", "-c", send, "$ASK", name)
	}
	p := start(ctx, t, "host-a", "bash", "-c", `echo ready; exec -a "$0" tcpdump -lnA -i lo udp port 7412`, "$ASK")
	captured := func(name string) (numbers []int) {
		for _, rest := range strings.Split(p.Output(), "<"+name+" ")[1:] {
			var n int
			if _, err := fmt.Sscanf(rest, "%d>", &n); err == nil {
				numbers = append(numbers, n)
			}
		}
		return numbers
	}
	for _, to := range append(stockRoute, "") {
		from := p.Host
		awaitStock(ctx, t, "packets of "+from, func() bool { return len(captured(from)) > 100 || !p.Alive() })
		if to != "" {
			moved(ctx, t, p, to)
		}
		if all := captured(from); len(all) <= 100 || !slices.IsSorted(all) || all[len(all)-1]-all[0] != len(all)-1 {
			t.Fatalf("packets of %s are missing or repeated: %v", from, all)
		}
	}
}
