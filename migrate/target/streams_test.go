package target_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// streamsMigration is what streams that arrive are decided by.
const streamsMigration = "arriving"

// Streams that leave this process's host; nil: none can.
var (
	atHome *relay.Host
	relays kind.Relays
)

// streams are those of a host, with nothing kept for another agent.
type streams struct{ *relay.Host }

func openStreams(dir string) (streams, error) {
	h, err := relay.Open(relay.Config{
		Host: "test", Address: filepath.Join(dir, "streams"), Journal: noJournal{}, Patience: time.Minute, Logger: slog.New(slog.DiscardHandler),
		Pause: func(int) time.Duration { return time.Millisecond },
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", address)
		},
	})
	return streams{h}, err
}

func (s streams) Enter(r image.Relay, end int) error { return s.Host.Enter(streamsMigration, r, end) }

func (s streams) EnterLife(r image.Relay, pid int, users []uint32) error {
	return s.Host.EnterLife(streamsMigration, r, pid, users)
}

// anyLife is one for which whoever has the PID is taken to stand in.
const anyLife = "ANYLIFE"

func (s streams) GiveWay(ctx context.Context, life *image.Relay, pid int) {
	if life.ID == anyLife {
		_ = unix.Kill(pid, unix.SIGKILL) // the test looks
	}
	s.Host.GiveWay(ctx, life, pid)
}

type noJournal struct{}

func (noJournal) WriteStream(string, any) error                { return nil }
func (noJournal) RemoveStream(string) error                    { return nil }
func (noJournal) Streams() (map[string]json.RawMessage, error) { return nil, nil }

// relayAtHome has the streams of this process's host relayed for the time of a test.
func relayAtHome(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	s, err := openStreams(dir)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", filepath.Join(dir, "streams"))
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				if hello, err := wire.ReadHello(conn); err == nil {
					s.Accept(conn, hello, "there")
				}
			}()
		}
	}()
	atHome, relays = s.Host, s.Host
	t.Cleanup(func() {
		atHome, relays = nil, nil
		l.Close()
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestMoveStreams moves a program between two pipes of others, in the middle of what flows through them.
func TestMoveStreams(t *testing.T) {
	host := newSource(t)
	all := bytes.Repeat([]byte("what flows through a pipe, "), 100_000)
	for _, stdio := range []migrate.Stdio{migrate.StdioRelay, migrate.StdioDetach} {
		t.Run(string(stdio), func(t *testing.T) {
			relayAtHome(t)
			theirIn, in, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			out, theirOut, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command("cat")
			cmd.Stdin, cmd.Stdout, cmd.Dir, cmd.SysProcAttr = theirIn, theirOut, "/", &syscall.SysProcAttr{Setsid: true}
			if err := errors.Join(cmd.Start(), theirIn.Close(), theirOut.Close()); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				_ = cmd.Process.Kill() // it may have moved
				_ = cmd.Wait()
			})
			wrote := make(chan error, 1)
			go func() {
				_, err := in.Write(all)
				wrote <- errors.Join(err, in.Close())
			}()
			got := make([]byte, len(all)/3)
			if _, err := io.ReadFull(out, got); err != nil {
				t.Fatal(err)
			}
			options := migrate.Options{Stdio: stdio}.WithDefaults()
			if stdio == migrate.StdioDetach {
				t.Cleanup(func() { removeLog(t, cmd.Process.Pid) })
			}
			move(t, host, cmd.Process.Pid, migrate.Options{Stdio: stdio, Rehearse: true}.WithDefaults())
			move(t, host, cmd.Process.Pid, options)
			rest, err := io.ReadAll(out)
			got = append(got, rest...)
			if stdio == migrate.StdioDetach {
				rest, logErr := os.ReadFile(logOf(cmd.Process.Pid))
				got, err = append(got, rest...), errors.Join(err, logErr)
				if !bytes.HasPrefix(all, got) {
					t.Errorf("%d bytes, %v", len(got), err)
				}
				if err := <-wrote; !errors.Is(err, syscall.EPIPE) {
					t.Errorf("who wrote to it hears %v", err)
				}
				return
			}
			if err = errors.Join(err, <-wrote); err != nil || !bytes.Equal(got, all) {
				t.Errorf("%d bytes of %d, %v", len(got), len(all), err)
			}
		})
	}
}

// TestMoveFromTerminal moves a program that somebody has started in a terminal, which stays.
func TestMoveFromTerminal(t *testing.T) {
	host := newSource(t)
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()
	cmd := exec.Command("sh", "-c", "exec </dev/tty; (while :; do echo on and on; sleep 0.05; done | cat) & read line; sleep 0.2; read line || echo nothing to read; wait")
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.SysProcAttr = terminal, terminal, terminal, "/", &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL) // it may have moved
		_ = cmd.Wait()
	})
	if line, err := bufio.NewReader(master).ReadString('\n'); err != nil || line != "on and on\r\n" {
		t.Fatalf("in the terminal there is %q, %v", line, err)
	}
	log := filepath.Join(kind.LogDirectory, fmt.Sprintf("sh-%d.log", cmd.Process.Pid))
	t.Cleanup(func() { removeLogAt(t, log) })
	move(t, host, cmd.Process.Pid, migrate.Options{Stdio: migrate.StdioDetach}.WithDefaults())
	await(t, func() bool {
		said, err := os.ReadFile(log)
		return err == nil && bytes.Count(said, []byte("on and on\n")) > 3 && bytes.Contains(said, []byte("nothing to read"))
	})
}

func logOf(pid int) string {
	return filepath.Join(kind.LogDirectory, fmt.Sprintf("cat-%d.log", pid))
}

func removeLog(t *testing.T, pid int) {
	t.Helper()
	removeLogAt(t, logOf(pid))
}

func removeLogAt(t *testing.T, path string) {
	t.Helper()
	if err := os.Remove(path); err != nil {
		t.Error(err)
	}
	for dir := kind.LogDirectory; dir != "/var/log"; dir = filepath.Dir(dir) {
		_ = os.Remove(dir) // others may have logs there
	}
}
