package relay

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/wire"
)

// agentVariable has this program play an agent with nothing but streams: its value is a directory.
const agentVariable = "PAGURUS_TEST_RELAY"

// playAgent is that of a host at home and of one to which its process has moved, which are one here. It runs until it is killed.
func playAgent() int {
	if err := relayAll(os.Getenv(agentVariable)); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return 1
}

func relayAll(dir string) error {
	l, err := net.Listen("unix", filepath.Join(dir, fmt.Sprint("socket-", os.Getpid())))
	if err != nil {
		return err
	}
	c := configOf("host", filepath.Join(dir, "journal"), "", slog.New(slog.DiscardHandler))
	c.Dial = func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", l.Addr().String()) }
	h, err := Open(c)
	if err != nil {
		return err
	}
	if content, err := os.ReadFile(filepath.Join(dir, "begin")); err == nil {
		var o order
		if err := json.Unmarshal(content, &o); err != nil {
			return err
		}
		for i, e := range o {
			m := fmt.Sprint(i)
			relay, err := h.Leave(m, e.PID, e.Stays, e.Input)
			if err != nil {
				return err
			}
			end, err := borrow(e.PID, e.Moves)
			if err != nil {
				return err
			}
			if err := errors.Join(h.Enter(m, *relay, end), unix.Close(end), h.Commit(m)); err != nil {
				return err
			}
		}
		if err := os.Rename(filepath.Join(dir, "begin"), filepath.Join(dir, "begun")); err != nil {
			return err
		}
	}
	fmt.Fprintln(os.Stdout, "up")
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			if hello, err := wire.ReadHello(conn); err == nil {
				h.Accept(conn, hello, "host")
			}
		}()
	}
}

func borrow(pid, fd int) (int, error) {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(process)
	return unix.PidfdGetfd(process, fd, 0)
}

// An order is what the agent is to relay at first.
type order []struct {
	PID, Stays, Moves int
	Input             bool
}

// TestKilled kills an agent again and again, at any instant.
func TestKilled(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the agent gets descriptors from who has started it")
	}
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "journal"), 0o700); err != nil {
		t.Fatal(err)
	}
	all := text(2, 8<<20)
	// Output: the process writes to w2. Input: it reads from r4.
	r1, w1 := newPipeOf(t)
	r2, w2 := newPipeOf(t)
	r3, w3 := newPipeOf(t)
	r4, w4 := newPipeOf(t)
	pid := os.Getpid()
	begin, err := json.Marshal(order{{pid, number(t, w1), number(t, r2), false}, {pid, number(t, r3), number(t, w4), true}})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "begin"), begin, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	start := func() *exec.Cmd {
		c := exec.Command("/proc/self/exe")
		c.Env, c.Stderr = append(os.Environ(), agentVariable+"="+dir), os.Stderr
		out, err := c.StdoutPipe()
		if err == nil {
			err = c.Start()
		}
		if err == nil {
			_, err = bufio.NewReader(out).ReadString('\n')
		}
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	agent := start()
	for _, f := range []*os.File{w1, r2, r3, w4} { // those of the copy that was left, and the agent's
		f.Close()
	}
	results := make(chan error, 4)
	for _, s := range []struct{ from, to *os.File }{{r1, w2}, {r4, w3}} {
		stuck := time.Now().Add(2 * time.Minute)
		if err := errors.Join(s.from.SetReadDeadline(stuck), s.to.SetWriteDeadline(stuck)); err != nil {
			t.Fatal(err)
		}
		go func() {
			_, err := s.to.Write(all)
			results <- errors.Join(err, s.to.Close())
		}()
		go func() {
			got, err := io.ReadAll(s.from)
			if !bytes.Equal(got, all) {
				err = errors.Join(err, fmt.Errorf("%d bytes of %d, the first that differs is %d", len(got), len(all), differ(got, all)))
			}
			results <- errors.Join(err, s.from.Close())
		}()
	}
	const most = 100
	kills := 0
	for left := cap(results); left > 0; {
		var instant <-chan time.Time
		if kills < most {
			instant = time.After(time.Duration(rand.IntN(int(20 * time.Millisecond))))
		}
		select {
		case err := <-results:
			left--
			if err != nil {
				t.Error(err)
			}
		case <-instant:
			_ = agent.Process.Kill()
			_ = agent.Wait()
			agent = start()
			kills++
		}
	}
	awaitNone(t, &testHost{config: Config{Journal: directory(filepath.Join(dir, "journal"))}})
	_ = agent.Process.Kill()
	_ = agent.Wait()
	t.Logf("it was killed %d times", kills)
}
