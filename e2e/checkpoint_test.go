package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A keeping is a tree (keep.py) that is kept in files.
type keeping struct {
	*testing.T
	ctx     context.Context
	process *testbed.Process
}

func newKeeping(t *testing.T, args ...string) *keeping {
	t.Helper()
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	return &keeping{t, ctx, start(ctx, t, "host-a", append([]string{"python3", script(t, "keep.py"), "$ASK"}, args...)...)}
}

// step has the tree make another step, which is to be this one.
func (k *keeping) step(want int64) (connection int64) {
	k.Helper()
	v, err := k.process.Verdict(k.ctx)
	if err != nil {
		k.Fatal(err)
	}
	if !v.OK || v.Host != k.process.Host || v.PID != k.process.PID || v.Counts["steps"] != want {
		k.Fatalf("process %d on %s says of itself, as %d on %s, in step %d, which should be %d: %q", k.process.PID, k.process.Host, v.PID, v.Host, v.Counts["steps"], want, v.Problems)
	}
	return v.Counts["connection"]
}

// keep takes a checkpoint.
func (k *keeping) keep(flags ...string) (file string, r migrate.Report) {
	k.Helper()
	file = filepath.Join(k.TempDir(), "checkpoint")
	code, stderr, err := bed.Run(k.ctx, &r, append([]string{"checkpoint", fmt.Sprint(k.process.PID), "--from", k.process.Host, "--out", file}, flags...)...)
	if err != nil {
		k.Fatal(err)
	}
	if code != 0 || r.State != migrate.StateDone || r.PID != k.process.PID || r.WireBytes == 0 {
		k.Fatalf("exit code %d, %+v: %s%s", code, r, stderr, bed.Logs(k.process.Host))
	}
	info, err := os.Stat(file)
	if err != nil || info.Mode() != 0o600 || uint64(info.Size()) != r.WireBytes {
		k.Errorf("the file: %v, %v; %d bytes were told", info, err, r.WireBytes)
	}
	k.Logf("%d bytes, stood still for %.1f ms of %.0f: %s", info.Size(), r.DowntimeMS, r.TotalMS, phases(r))
	return file, r
}

// restore restores a file, the process of which has ended.
func (k *keeping) restore(file, host string, flags ...string) migrate.Report {
	k.Helper()
	code, r, stderr := k.tryRestore(file, host, flags...)
	if code != 0 || r.State != migrate.StateDone || r.PID != k.process.PID || r.Reason != "" {
		k.Fatalf("exit code %d, %+v: %s%s", code, r, stderr, bed.Logs(host))
	}
	k.process.Host = host
	return r
}

func (k *keeping) tryRestore(file, host string, flags ...string) (code int, r migrate.Report, stderr string) {
	k.Helper()
	code, stderr, err := bed.Run(k.ctx, &r, append([]string{"restore", file, "--host", host}, flags...)...)
	if err != nil {
		k.Fatal(err)
	}
	return code, r, stderr
}

func (k *keeping) end() {
	k.Helper()
	if err := k.process.End(k.ctx, unix.SIGKILL); err != nil {
		k.Fatal(err)
	}
}

// TestCheckpoint keeps a tree twice while it goes on, and restores either, here and there, as often as one likes.
func TestCheckpoint(t *testing.T) {
	k := newKeeping(t)
	k.step(1)
	k.step(2)
	second, r := k.keep()
	if r.DowntimeMS == 0 || len(r.Rounds) == 0 {
		t.Errorf("what it has cost: %+v", r)
	}
	k.step(3)
	third, _ := k.keep("--compress", "s2")
	k.step(4)
	k.end()
	for _, c := range []struct {
		file, host string
		step       int64
	}{{second, "host-b", 3}, {third, "host-a", 4}, {second, "host-a", 3}, {third, "host-c", 4}} {
		k.restore(c.file, c.host)
		k.step(c.step)
		k.step(c.step + 1)
		k.end()
	}
	// A copy is a process as any other: it moves, and can be kept.
	k.restore(second, "host-a")
	k.step(3)
	moved(k.ctx, t, k.process, "host-b")
	k.step(4)
	again, _ := k.keep("--stop")
	if copies, err := k.process.Copies(); err != nil || len(copies) > 0 {
		t.Errorf("after --stop there are %v, %v", copies, err)
	}
	k.restore(again, "host-b")
	k.step(5)
}

// The peers of a process that is kept do not notice, and a copy of it has none.
func TestCheckpointOfConnections(t *testing.T) {
	testenv.Long(t)
	const port = "7391"
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	at := netip.MustParseAddrPort("10.77.0.1:" + port)
	connected := make(chan net.Conn, 1)
	go func() { // it is ready when it has accepted one
		var conn net.Conn
		_ = testbed.Await(ctx, "a listener", func() (bool, error) {
			err := bed.Within("client", func() (err error) { conn, err = net.Dial("tcp", at.String()); return err })
			return err == nil, nil
		})
		connected <- conn
	}()
	k := newKeeping(t, port)
	client := <-connected
	if client == nil {
		t.Fatal("nobody listens")
	}
	defer client.Close()
	if got := k.step(1); got != 1 {
		t.Errorf("the connection is in state %d", got)
	}
	file, _ := k.keep()
	if _, err := client.Write([]byte("still there")); err != nil {
		t.Error(err)
	}
	if got := k.step(2); got != 1 {
		t.Errorf("afterwards the connection is in state %d", got)
	}
	_, _ = k.keep("--stop")
	if err := client.SetReadDeadline(time.Now().Add(testenv.Timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Read(make([]byte, 1)); !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client of a process that has ended hears %v", err)
	}
	code, r, stderr := k.tryRestore(file, "host-b")
	if code != 2 || len(r.Blockers) != 1 || r.Blockers[0].Code != migrate.CodeConnections || !strings.Contains(stderr, "--drop-connections") {
		t.Errorf("without a word about connections: exit code %d, %v: %s", code, r.Blockers, stderr)
	}
	k.restore(file, "host-b", "--drop-connections")
	if got := k.step(2); got != 2 {
		t.Errorf("in the copy the connection is in state %d", got)
	}
	// Its listener is there.
	if err := bed.Within("client", func() error {
		conn, err := net.Dial("tcp", "10.77.0.2:"+port)
		if err != nil {
			return err
		}
		return conn.Close()
	}); err != nil {
		t.Error(err)
	}
}

// What cannot be restored is refused by name, and nothing is made.
func TestRefusedRestores(t *testing.T) {
	testenv.Long(t)
	k := newKeeping(t)
	k.step(1)
	file, _ := k.keep()
	refused := func(what string, code migrate.Code, file, host string, flags ...string) {
		t.Helper()
		exit, r, stderr := k.tryRestore(file, host, flags...)
		if exit != 2 || len(r.Blockers) == 0 || r.Blockers[0].Code != code || !strings.Contains(stderr, what) {
			t.Errorf("%s: exit code %d, blockers %v: %s", what, exit, r.Blockers, stderr)
		}
	}
	refused("is in use on the destination", migrate.CodePIDTaken, file, "host-a")
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	damaged := filepath.Join(t.TempDir(), "damaged")
	write := func(content []byte) {
		t.Helper()
		if err := os.WriteFile(damaged, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(content[:len(content)/2])
	refused("the file is truncated", migrate.CodeUnreadable, damaged, "host-b")
	other := bytes.Clone(content)
	other[len(other)/2] ^= 1
	write(other)
	refused("the checkpoint is damaged", migrate.CodeUnreadable, damaged, "host-b")
	write([]byte("#!/bin/sh\n"))
	refused("not a checkpoint file", migrate.CodeUnreadable, damaged, "host-b")
	k.step(2)
	k.end()

	// Its files have to be as they were. A log may have grown.
	notes := filepath.Join(filepath.Dir(k.process.Ask), "notes")
	before, err := os.Stat(notes)
	if err != nil {
		t.Fatal(err)
	}
	appendTo(t, notes, "more\n")
	refused("notes is open for writing and may have changed since the checkpoint", migrate.CodeFileDiffers, file, "host-b")
	if err := errors.Join(os.Truncate(notes, before.Size()), os.Chtimes(notes, time.Time{}, before.ModTime())); err != nil {
		t.Fatal(err)
	}
	appendTo(t, k.process.Log, "a line of somebody else's\n")
	r := k.restore(file, "host-b")
	if len(r.Warnings) != 1 || r.Warnings[0].Code != migrate.CodeFileDiffers {
		t.Errorf("warnings: %v", r.Warnings)
	}
	k.step(2)
}

func appendTo(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(text)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// An agent that is killed while it takes a checkpoint leaves the process running, and no file.
func TestCheckpointKilled(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct {
		point string
		flags []string
	}{{"stopped", nil}, {"promising", []string{"--stop"}}, {"promised", []string{"--stop"}}} {
		t.Run(c.point, func(t *testing.T) {
			k := newKeeping(t)
			k.step(1)
			f := &fault{t: t, ctx: k.ctx, process: k.process}
			f.holdAt("host-a", c.point)
			dir := t.TempDir()
			// By way of another host's agent, as this one's is killed.
			asked := f.command(append([]string{"checkpoint", fmt.Sprint(k.process.PID), "--from", "host-a", "--out", filepath.Join(dir, "file")}, c.flags...)...)
			var stderr bytes.Buffer
			asked.Stderr = &stderr
			if err := asked.Start(); err != nil {
				t.Fatal(err)
			}
			f.await("the agent to hold", f.isHeld)
			f.await("the agent to be back", f.kill(source))
			_ = asked.Wait() // the exit code tells
			if code := asked.ProcessState.ExitCode(); code != 3 || !strings.Contains(stderr.String(), fmt.Sprintf("process %d is still running", k.process.PID)) {
				t.Errorf("exit code %d: %s", code, stderr.String())
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
				t.Errorf("files that are left: %v, %v", left, err)
			}
			k.step(2)
			file, _ := k.keep()
			k.end()
			k.restore(file, "host-a")
			k.step(3)
		})
	}
}
