package worker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// Name is a worker's first argument.
const Name = "pagurus-worker"

// The worker's descriptors.
const (
	callsFD = 3
	pagesFD = 4
)

// A process is the agent's handle of a worker. Any goroutine may use it.
type process struct {
	pid          int
	peer         *peer
	calls, pages *net.UnixConn
	exited       chan struct{}
	sent         <-chan struct{} // closed when the page stream has all that the worker wrote
}

// A lastPlan is the engine's latest plan, from which another worker can recover.
type lastPlan struct{ atomic.Value }

func (p *lastPlan) set(plan []byte) { p.Store(plan) }

func (p *lastPlan) get() []byte {
	plan, _ := p.Load().([]byte)
	return plan
}

// startProcess runs this program again as a worker.
func startProcess(view View, last *lastPlan, save func(json.RawMessage) error) (*process, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	calls, theirCalls, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer theirCalls.Close()
	pages, theirPages, err := socketPair()
	if err != nil {
		return nil, errors.Join(err, calls.Close())
	}
	defer theirPages.Close()
	w := &process{peer: newPeer(calls), calls: calls, pages: pages, exited: make(chan struct{})}
	commitTables.handle(w.peer, serveTables)
	serve(w.peer, onSave, func(_ context.Context, plan []byte) error {
		last.set(plan)
		return save(plan)
	})
	started := make(chan error)
	osthread.Go(func() { // the worker dies with this thread
		defer close(w.exited)
		var child *os.Process
		err := view.enter()
		if err == nil {
			child, err = os.StartProcess("/proc/self/exe", []string{Name}, &os.ProcAttr{
				Files: []*os.File{null, null, os.Stderr, callsFD: theirCalls, pagesFD: theirPages},
				Sys:   &syscall.SysProcAttr{Setsid: true, Pdeathsig: unix.SIGKILL},
			})
		}
		if err == nil {
			w.pid = child.Pid
		}
		if started <- err; err == nil {
			_, _ = child.Wait() // calls fail with errGone
		}
	})
	if err := <-started; err != nil {
		return nil, errors.Join(fmt.Errorf("starting a worker: %w", err), calls.Close(), pages.Close())
	}
	go w.peer.read(calls)
	return w, nil
}

func socketPair() (*net.UnixConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	for _, fd := range fds {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 1<<20) // only saves context switches
	}
	ours, err := connOf(fds[0])
	if err != nil {
		return nil, nil, errors.Join(err, unix.Close(fds[1]))
	}
	return ours, os.NewFile(uintptr(fds[1]), Name), nil
}

// connOf takes over a descriptor of a Unix socket.
func connOf(fd int) (*net.UnixConn, error) {
	file := os.NewFile(uintptr(fd), Name)
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// splice connects the agent's end of a worker's socket to a network connection, until either side closes it.
func splice(ours *net.UnixConn, conn net.Conn) (sent <-chan struct{}) {
	pump := func(to io.Writer, from io.Reader) {
		_, _ = io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 256<<10)) // the engine sees the end
	}
	done := make(chan struct{})
	go func() {
		pump(ours, conn)
		_ = ours.CloseWrite()
	}()
	go func() {
		defer close(done)
		pump(conn, ours)
		_ = ours.CloseRead()
		_ = conn.Close()
	}()
	return done
}

// proxy connects the worker to the page stream.
func (w *process) proxy(conn net.Conn) endpoints {
	w.sent = splice(w.pages, conn)
	local, _ := netip.ParseAddrPort(conn.LocalAddr().String())
	remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	lanes, hasLanes := conn.(wire.LaneConn)
	if hasLanes {
		w.proxyLanes(lanes)
	}
	return endpoints{local, remote, hasLanes}
}

// flush passes on what the worker has written to the page stream, and closes the stream.
func (w *process) flush() {
	const timeout = 2 * time.Second // for a peer that does not read
	_ = w.pages.CloseRead()
	select {
	case <-w.sent:
	case <-time.After(timeout):
	}
}

// gone reports whether the worker has exited. w may be nil.
func (w *process) gone() bool {
	if w == nil {
		return true
	}
	select {
	case <-w.peer.gone:
		<-w.exited
		return true
	default:
		return false
	}
}

// close waits for the worker's background work and ends it. w may be nil.
func (w *process) close(ctx context.Context) {
	if w == nil {
		return
	}
	_ = notify(ctx, w.peer, callFinish, false) // the agent's next start removes what is left
	_ = w.calls.Close()
	<-w.exited
	_ = w.pages.Close()
}

// dismiss lets the worker finish in the background.
func (w *process) dismiss() { go w.close(context.Background()) }
