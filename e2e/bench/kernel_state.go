package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/lab"
)

// The rows whose downtime comes from kernel state.
var _ = register(
	scenario{key: "small", name: "one thread, 1 MiB", target: 1, quick: true, local: true, start: subject("threads", 1)},
	scenario{key: "threads", name: "200 threads that wake every 5 ms", target: 1, quick: true, local: true, start: subject("threads", 200)},
	scenario{key: "processes", name: "50 processes", target: 0.7, quick: true, local: true, start: subject("processes", 50)},
	scenario{key: "fds", name: "1,000 descriptors", target: 0.5, quick: true, local: true, start: subject("descriptors", 1000)},
	scenario{key: "fds10k", name: "10,000 descriptors", local: true, start: subject("descriptors", 10000)},
	scenario{key: "tcp", name: "1,000 busy TCP connections", target: 0.6, flags: withService, start: busyConnections(1000, true)},
	scenario{key: "tcp10k", name: "10,000 busy TCP connections", like: "tcp", times: 10, flags: withService, start: busyConnections(10000, true)},
	scenario{key: "forwarded", name: "1,000 forwarded connections", like: "tcp", times: 1.5, start: busyConnections(1000, false)},
	scenario{key: "redis", name: "Redis, 1 GB, 20 clients", target: 0.6, flags: withService, tools: []string{"redis-server", "redis-benchmark"}, start: startRedis, lost: lostService},
	scenario{key: "postgres", name: "PostgreSQL, 1 GB, 32 clients", target: 0.6, flags: withService, tools: []string{postgres("pgbench")}, start: startPostgres},
	scenario{key: "jvm", name: "JVM, 200 threads", target: 0.6, local: true, tools: []string{"java"}, start: startJVM},
	scenario{key: "reserved", name: "8 TiB reserved", local: true, start: subject("reserved", 8<<10)},
	scenario{key: "mappings", name: "30,000 mappings", local: true, start: subject("mappings", 30000)},
	scenario{key: "epoll", name: "500 stale epoll registrations", start: subject("epoll", 500)},
	scenario{key: "shared", name: "512 MiB shared by 32 processes", local: true, start: subject("shared", 32)},
	scenario{key: "large", name: "4 GiB of private memory", start: subject("private", 4<<10)},
	scenario{key: "membarrier", name: "membarrier registrations", local: true, start: subject("membarrier", 1)},
)

var withService = []string{"--with-address", service.Addr().String()}

// serve gives host-a the service address for the trial.
func (t *trial) serve(ctx context.Context) error { return t.serveAt(ctx, service) }

func (t *trial) serveAt(ctx context.Context, service netip.Prefix) error {
	if out, err := t.Command(ctx, "address", "add", service.String(), "--host", "host-a").CombinedOutput(); err != nil {
		return fmt.Errorf("adding the service address: %w: %s", err, out)
	}
	t.undo.Push("the trial", func() error {
		return t.Command(context.WithoutCancel(ctx), "address", "rm", service.Addr().String()).Run()
	})
	return nil
}

// load runs clients until the trial ends, and fails it if they end earlier.
func (t *trial) load(ctx context.Context, args ...string) error {
	return t.background(ctx, "client", args...)
}

func (t *trial) background(ctx context.Context, host string, args ...string) error {
	h, err := t.Lab.Host(host)
	if err != nil {
		return err
	}
	p, err := h.Start(ctx, lab.Command{Args: args, Dir: "/"})
	if err != nil {
		return err
	}
	t.undo.Push("the trial", func() error {
		if err := h.Kill(context.WithoutCancel(ctx), p.PID, unix.SIGKILL); err != nil {
			out, _ := os.ReadFile(p.Log)
			return fmt.Errorf("%s has ended early: %s", args[0], out[max(0, len(out)-500):])
		}
		return nil
	})
	return nil
}

// script runs a shell script on a host.
func (t *trial) script(ctx context.Context, host, script string, args ...string) error {
	h, err := t.Lab.Host(host)
	if err == nil {
		_, err = h.Exec(ctx, append([]string{"sh", "-ec", script}, args...)...)
	}
	return err
}

// busyConnections starts an echo server whose clients send 10,000 requests a second in all. They connect to the
// service address, or else to the address of host-a.
func busyConnections(connections int, atService bool) func(context.Context, *trial) (*testbed.Process, error) {
	return func(ctx context.Context, t *trial) (*testbed.Process, error) {
		if atService {
			if err := t.serve(ctx); err != nil {
				return nil, err
			}
			return startEcho(ctx, t, service.Addr(), connections)
		}
		h, err := t.Lab.Host("host-a")
		if err != nil {
			return nil, err
		}
		return startEcho(ctx, t, h.Address(), connections)
	}
}

func startEcho(ctx context.Context, t *trial, at netip.Addr, connections int) (*testbed.Process, error) {
	const port = 7400
	const spacing = 100 * time.Microsecond
	pause := spacing * time.Duration(connections)
	p, err := subject("echo", port)(ctx, t)
	if err != nil {
		return nil, err
	}
	all, err := t.DialAll(ctx, "client", netip.AddrPortFrom(at, port), connections, echoed)
	if err != nil {
		return nil, err
	}
	asking, stop := context.WithCancel(ctx)
	var group sync.WaitGroup
	errs := make([]error, len(all))
	for i, c := range all {
		group.Go(func() {
			time.Sleep(spacing * time.Duration(i))                           //nolint:forbidigo // spreads the clients' requests
			for ; asking.Err() == nil && errs[i] == nil; time.Sleep(pause) { //nolint:forbidigo // paces the load
				began := time.Now()
				errs[i] = c.Ask()
				t.mu.Lock()
				t.waited = max(t.waited, time.Since(began))
				t.mu.Unlock()
			}
		})
	}
	t.undo.Push("the trial", func() error {
		stop()
		group.Wait()
		for _, c := range all {
			_ = c.Conn.SetLinger(0) // TIME-WAIT sockets would be migrated in the next trial
		}
		return errors.Join(append(errs, all.Close())...)
	})
	return p, nil
}

func echoed(conn io.Writer, answers *bufio.Reader, n int) error {
	line := fmt.Sprintf("line %d\n", n)
	if _, err := io.WriteString(conn, line); err != nil {
		return err
	}
	answer, err := answers.ReadString('\n')
	if err == nil && answer != line {
		err = fmt.Errorf("%q instead of %q", answer, line)
	}
	return err
}

// announced is a command line that says "ready" and runs a server, whose readiness its clients then await.
func announced(args ...string) []string {
	return append([]string{"sh", "-c", `echo ready; exec "$@"`, "sh"}, args...)
}

func startRedis(ctx context.Context, t *trial) (*testbed.Process, error) {
	if err := t.serve(ctx); err != nil {
		return nil, err
	}
	at := service.Addr().String()
	p, err := t.launch(ctx, announced(clocked("redis-server", "--bind", at, "--protected-mode", "no", "--save", "", "--enable-debug-command", "yes")...)...)
	if err != nil {
		return nil, err
	}
	if err := t.script(ctx, "client", `timeout 60 sh -c "until redis-cli -h $0 ping; do sleep 0.1; done"; redis-cli -h $0 debug populate 1000000 key 1000`, at); err != nil {
		return nil, err
	}
	return p, t.load(ctx, "redis-benchmark", "-h", at, "-c", "20", "-t", "get,set", "-r", "10000", "-l", "-q")
}

// postgres is the path of one of PostgreSQL's programs, which Debian keeps out of PATH.
func postgres(program string) string {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program); len(found) > 0 {
		return found[len(found)-1]
	}
	return program
}

func startPostgres(ctx context.Context, t *trial) (*testbed.Process, error) {
	const asUser = "setpriv --reuid nobody --regid nogroup --clear-groups"
	if err := t.serve(ctx); err != nil {
		return nil, err
	}
	data, err := os.MkdirTemp("", "pagurus-bench-")
	if err != nil {
		return nil, err
	}
	t.undo.Push("the trial", func() error { return os.RemoveAll(data) })
	at := service.Addr().String()
	err = t.script(ctx, "host-a", `cd /; chown nobody $0; `+asUser+` $1 -N -U bench $0; echo "host all all all trust" >>$0/pg_hba.conf`, data, postgres("initdb"))
	if err != nil {
		return nil, err
	}
	server := clocked(postgres("postgres"), "-D", data, "-h", at, "-k", "", "-c", "shared_buffers=1GB", "-c", "fsync=off", "-c", "dynamic_shared_memory_type=mmap")
	p, err := t.launch(ctx, announced(append(strings.Fields(asUser), server...)...)...)
	if err != nil {
		return nil, err
	}
	// Each backend is a session of its own, which a signal to the postmaster's group would miss.
	t.undo.Push("the trial", func() error {
		return t.script(context.WithoutCancel(ctx), p.Host, `kill -QUIT $0; while kill -0 $0; do sleep 0.05; done`, fmt.Sprint(p.PID))
	})
	err = t.script(ctx, "client", `timeout 60 sh -c "until $1 -h $0; do sleep 0.1; done"; $2 -h $0 -U bench -i -I dtGvp -s 20 postgres`, at, postgres("pg_isready"), postgres("pgbench"))
	if err == nil {
		err = t.load(ctx, postgres("pgbench"), "-h", at, "-U", "bench", "-n", "-c", "32", "-R", "300", "-T", "3600", "postgres")
	}
	if err == nil { // until each backend has opened its files and touched shared memory
		err = t.script(ctx, "client", `timeout 60 sh -c "until $1 -h $0 -U bench -Atc 'select count(*) >= 600 from pgbench_history' postgres | grep -q t; do sleep 0.2; done"`, at, postgres("psql"))
	}
	return p, err
}

const javaProgram = `public class Ticks {
	public static void main(String[] args) {
		for (int i = 0; i < 200; i++)
			new Thread(() -> { for (;;) java.util.concurrent.locks.LockSupport.parkNanos(50_000_000); }).start();
		System.out.println("\nready");
	}
}`

func startJVM(ctx context.Context, t *trial) (*testbed.Process, error) {
	source := filepath.Join(t.Bin, "Ticks.java")
	if err := os.WriteFile(source, []byte(javaProgram), 0o644); err != nil {
		return nil, err
	}
	return t.launch(ctx, clocked("java", "-Xmx256m", source, "$ASK")...)
}
