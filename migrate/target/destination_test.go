package target_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An order to the destination, and its answer, are lines of JSON.
type order struct {
	Users     []uint32 // that the host admits from now on
	Do        string   // admit, start, own, reserve, receive, recover, recover from, plans, commit, release, exit
	Path      string   // a directory that is to be the destination's own from now on
	Inventory []byte
	Options   migrate.Options
	Plan      target.Plan
}

type answer struct {
	Error    string
	Blockers []migrate.Finding
	Ran      target.Ran
	PID      int
	Memory   migrate.PostCopy
	Plans    []target.Plan // all that were saved
}

// serveDestination is the destination's agent. It is PID 1 of its namespace, as a
// rule.
func serveDestination() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return err
	}
	ctx := context.Background()
	host, err := target.New(ctx, os.Getenv("PAGURUS_TEST_GROUPS"), os.Getenv("PAGURUS_TEST_STATE"))
	if err != nil {
		return err
	}
	if testenv.NoFastPath() {
		host.DisableFastPath()
	}
	file := os.NewFile(3, "pages")
	conn, err := net.FileConn(file)
	if err != nil {
		return err
	}
	file.Close() // or the source would not see the end
	streams, err := openStreams(os.Getenv("PAGURUS_TEST_STATE"))
	if err != nil {
		return err
	}
	var shell *target.Shell
	var plans []target.Plan
	save := func(p target.Plan) error { plans = append(plans, p); return nil }
	in, out := bufio.NewReader(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		line, err := in.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var o order
		if err := json.Unmarshal(line, &o); err != nil {
			return err
		}
		var a answer
		switch o.Do {
		case "admit":
			host.Admit(o.Users)
		case "start": // somebody who has nothing to do with it
			cmd := exec.Command("sleep", "1000")
			if err = cmd.Start(); err == nil {
				a.PID = cmd.Process.Pid
			}
		case "own":
			err = unix.Mount("own", o.Path, "tmpfs", 0, "mode=755")
		case "recover": // as another agent does
			shell, err = host.Recover(ctx, plans[len(plans)-1], save)
		case "recover from": // as if that plan had been the last
			shell, err = host.Recover(ctx, o.Plan, save)
		case "fetch": // post-copy, over a connection to the socket at Path
			var pages net.Conn
			if pages, err = net.Dial("unix", o.Path); err == nil {
				go func(host *target.Host) { _ = host.FetchMemory(ctx, "test", pages) }(host)
			}
		case "memory":
			now, cancel := context.WithCancel(ctx)
			cancel()
			a.Memory, err = host.AwaitMemory(now, "test")
		case "stop": // as an agent that dies
			host.Close()
		case "restart":
			host, err = target.New(ctx, os.Getenv("PAGURUS_TEST_GROUPS"), os.Getenv("PAGURUS_TEST_STATE"))
		case "forget":
			err = host.ForgetMemory("test")
		case "plans":
			a.Plans = plans
		case "reserve":
			var inventory *image.Image
			if inventory, err = image.Decode(o.Inventory, nil); err == nil {
				// What becomes a shell is not swept away.
				stop := make(chan struct{})
				var sweeping sync.WaitGroup
				sweeping.Go(func() {
					for {
						select {
						case <-stop:
							return
						default:
							host.Sweep()
						}
					}
				})
				shell, a.Blockers, _, err = host.Reserve(ctx, target.Config{Migration: "test", Inventory: inventory, InventoryRead: time.Unix(0, inventory.Clocks.Realtime), Options: o.Options, Entrance: streams, Save: save})
				close(stop)
				sweeping.Wait()
			}
		case "receive":
			err = shell.Receive(ctx, conn, func() error { return nil })
		case "commit":
			a.Ran, err = shell.Commit(ctx, func() {})
			err = errors.Join(err, streams.Commit(streamsMigration))
		case "commit in part": // as an agent does that dies just before the thaw
			var dying sync.WaitGroup
			dying.Go(func() { _, err = shell.Commit(ctx, runtime.Goexit) })
			dying.Wait()
		case "release":
			err = shell.Release(ctx)
			streams.Abort(streamsMigration)
		}
		if err != nil {
			a.Error = err.Error()
		}
		if err := out.Encode(a); err != nil {
			return err
		}
	}
}

// A destination is such a process, seen from the test.
type destination struct {
	t      *testing.T
	pages  net.Conn
	groups string
	in     io.Writer
	out    *json.Decoder
	pid    int
	dies   bool // another agent takes over before COMMIT
	loses  bool // something on arrival

	prepared func() // is called before COMMIT
	killed   bool   // by that: the process is to go on at the source
	missed   string // the signal of which the source is to say that it has not arrived

	measured source.Measured // of the migration that came here last
}

func newDestination(t *testing.T) *destination {
	t.Helper()
	return startDestination(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS)
}

// startDestination starts it in the given new namespaces.
func startDestination(t *testing.T, namespaces uintptr) *destination {
	t.Helper()
	mount, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	groups := filepath.Join(mount, fmt.Sprintf("pagurus-test-%d-%d", os.Getpid(), time.Now().UnixNano()))
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := os.NewFile(uintptr(ends[0]), "pages"), os.NewFile(uintptr(ends[1]), "pages")
	conn, err := net.FileConn(ours)
	if err != nil {
		t.Fatal(err)
	}
	ours.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"=destination", "PAGURUS_TEST_GROUPS="+groups, "PAGURUS_TEST_STATE="+t.TempDir())
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: namespaces}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()
	t.Cleanup(func() {
		conn.Close()
		// The end of the namespace's first process ends everything in it.
		if err := cmd.Process.Kill(); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait() // killed
		removeGroups(t, groups)
	})
	return &destination{t: t, pages: conn, groups: groups, in: in, out: json.NewDecoder(out), pid: cmd.Process.Pid}
}

// The groups of processes that are no longer here are removed.
func TestSweep(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	mount, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	groups := filepath.Join(mount, fmt.Sprintf("pagurus-sweep-%d", os.Getpid()))
	host, err := target.New(t.Context(), groups, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { removeGroups(t, groups) })
	empty, full := freezer.At(filepath.Join(groups, "empty")), freezer.At(filepath.Join(groups, "full"))
	if err := errors.Join(empty.Make(), full.Make()); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"=bystander")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	if err := full.Add(cmd.Process.Pid); err != nil {
		t.Fatal(err)
	}
	host.Sweep()
	if _, err := os.Stat(empty.Dir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the group of nobody: %v", err)
	}
	if pids, err := full.Processes(); err != nil || !slices.Equal(pids, []int{cmd.Process.Pid}) {
		t.Errorf("the group of a process: %v, %v", pids, err)
	}
}

func removeGroups(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), testenv.Timeout)
	defer cancel()
	for _, e := range entries {
		if e.IsDir() {
			if err := freezer.At(filepath.Join(dir, e.Name())).Remove(ctx); err != nil {
				t.Error(err)
			}
		}
	}
	if err := os.Remove(dir); err != nil {
		t.Error(err)
	}
}

func (d *destination) send(o order) {
	d.t.Helper()
	line, err := json.Marshal(o)
	if err != nil {
		d.t.Fatal(err)
	}
	if _, err := d.in.Write(append(line, '\n')); err != nil {
		d.t.Fatal(err)
	}
}

func (d *destination) answer() answer {
	d.t.Helper()
	var a answer
	if err := d.out.Decode(&a); err != nil {
		d.t.Fatal("the destination's agent:", err)
	}
	return a
}

func (d *destination) do(o order) answer {
	d.t.Helper()
	d.send(o)
	return d.answer()
}
