package relay

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Who stands in for a process runs, as its user, before his pipe is taken. Root does not read what he has put in its place.
func TestEndReplaced(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := unix.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	reader, err := os.OpenFile(fifo, os.O_RDWR, 0) // or it could not be opened for writing
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for name, c := range map[string]struct {
		path  string
		flags int
	}{
		"only named":   {fifo, unix.O_PATH},
		"only written": {fifo, unix.O_WRONLY},
		"no pipe":      {os.DevNull, unix.O_RDONLY},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t, "host-a")
			fd, err := unix.Open(c.path, c.flags|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)
			if _, err := h.leave("m", record{PID: os.Getpid(), FD: fd, Life: true, Relay: image.Relay{Input: true}}); err != nil {
				t.Fatal(err)
			}
			if err := h.Attend("m"); err != nil || len(h.List()) > 0 {
				t.Errorf("%v; relayed are %v", err, h.List())
				h.forgetAll()
			}
		})
	}
}

// Who splices from a silent socket into a pipe has the pipe's lock, for which all wait who touch it (splice_file_to_pipe,
// fs/splice.c). That holds up his own migration, and no other.
func TestLockedPipe(t *testing.T) {
	h := newTestHost(t, "host-a")
	r, w := newPipeOf(t)
	defer r.Close()
	defer w.Close()
	if _, err := h.Leave("his", os.Getpid(), number(t, w), false); err != nil {
		t.Fatal(err)
	}
	if _, err := h.Leave("another", os.Getpid(), unix.Stderr, false); err != nil {
		t.Fatal(err)
	}
	silent, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(silent[0])
	spliced, committed, aborted := make(chan struct{}), make(chan error, 1), make(chan struct{})
	end := int(w.Fd()) // which blocks from now on
	go func() {
		defer close(spliced)
		for err := error(unix.EINTR); errors.Is(err, unix.EINTR); {
			_, err = unix.Splice(silent[0], nil, end, nil, 1, 0)
		}
	}()
	awaitCall(t, unix.SYS_SPLICE, nil)
	go func() { committed <- h.Commit("his") }()
	awaitCall(t, unix.SYS_OPENAT, func() bool { return len(committed) > 0 }) // a kernel may not make it wait
	go func() {
		defer close(aborted)
		h.Abort("another")
	}()
	select {
	case <-aborted:
	case <-time.After(testenv.Timeout):
		t.Error("another migration waits, too")
	}
	if err := errors.Join(unix.Close(silent[1]), <-committed); err != nil {
		t.Error(err)
	}
	<-spliced
	<-aborted
	h.forgetAll()
}

// awaitCall waits until a thread of the test sleeps in a system call, or there is no need to.
func awaitCall(t *testing.T, call int, needless func() bool) {
	for deadline := time.Now().Add(testenv.Timeout); needless == nil || !needless(); <-time.After(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("nobody is in system call %d", call)
		}
		threads, err := filepath.Glob("/proc/self/task/*/syscall")
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range threads {
			if text, _ := os.ReadFile(path); bytes.HasPrefix(text, fmt.Append(nil, call, " ")) { // it may have ended
				return
			}
		}
	}
}

// A home that takes the connection and says nothing is one that cannot be reached.
func TestSilentHome(t *testing.T) {
	home, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer home.Close()
	h := newTestHost(t, "host-b")
	h.Host.config.Patience = 10 * time.Millisecond
	r, w := newPipeOf(t)
	defer r.Close()
	relay := image.Relay{ID: "SILENT", Token: []byte("token"), Host: "host-a", Address: home.Addr().String(), Input: true}
	if err := errors.Join(h.Enter("m", relay, number(t, w)), w.Close(), h.Commit("m"), r.SetReadDeadline(time.Now().Add(testenv.Timeout))); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(r); err != nil {
		t.Fatalf("the stream does not end: %v", err)
	}
	awaitNone(t, h)
}
