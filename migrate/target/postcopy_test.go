package target_test

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// A lazyMove is a migration that has been committed and may still be in post-copy.
type lazyMove struct {
	*destination
	host      *source.Host
	migration *source.Migration
	plan      source.Plan
	listener  net.Listener
	cut       func() // breaks the post-copy connection
	outcome   chan migrate.PostCopy
}

// moveLazily returns when the process runs at the destination.
func moveLazily(t *testing.T, pid int, options migrate.Options, beforeCommit ...func(*lazyMove)) *lazyMove {
	t.Helper()
	options = options.WithDefaults()
	l := &lazyMove{host: newSource(t), destination: newDestination(t), outcome: make(chan migrate.PostCopy, 1)}
	var err error
	if l.listener, err = net.Listen("unix", fmt.Sprintf("@pagurus-test-%d", pid)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.listener.Close() })
	l.reserve(inventoryOf(t, l.host, pid, options), options)
	l.migration, err = l.host.Start(t.Context(), source.Config{
		Migration: fmt.Sprintf("test-%d", pid), Epoch: 1, PID: pid, Options: options, Save: func(p source.Plan) error { l.plan = p; return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	l.connect()
	l.send(order{Do: "receive"})
	if err := l.migration.Run(t.Context(), l.pages, events{func() {}}); err != nil {
		l.pages.Close()
		_, undone := l.migration.Resume(t.Context())
		t.Fatalf("moving: %v (the destination: %q; resuming: %v)", err, l.answer().Error, undone)
	}
	moved := l.migration
	t.Cleanup(func() {
		l.cut()
		if _, err := moved.Dispose(context.Background()); err != nil {
			t.Error("disposing:", err)
		}
	})
	if a := l.answer(); a.Error != "" {
		t.Fatal("receiving:", a.Error)
	}
	for _, prepare := range beforeCommit {
		prepare(l)
	}
	if a := l.must("commit"); a.Ran.NeverRan {
		t.Fatal("committing:", a.Ran)
	}
	return l
}

func (l *lazyMove) must(do string) answer {
	l.t.Helper()
	a := l.do(order{Do: do, Path: l.listener.Addr().String()})
	if a.Error != "" {
		l.t.Fatalf("%s: %s", do, a.Error)
	}
	return a
}

func (l *lazyMove) connect() {
	l.t.Helper()
	l.must("fetch")
	conn, err := l.listener.Accept()
	if err != nil {
		l.t.Fatal(err)
	}
	var serving sync.WaitGroup
	migration := l.migration
	serving.Go(func() {
		if outcome, err := migration.ServeMemory(context.Background(), conn); err == nil && len(l.outcome) == 0 { // a new connection repeats it
			l.outcome <- outcome
		}
	})
	l.cut = func() {
		conn.Close()
		serving.Wait()
	}
}

func (l *lazyMove) awaitOutcome() migrate.PostCopy {
	l.t.Helper()
	select {
	case outcome := <-l.outcome:
		return outcome
	case <-time.After(testenv.Timeout):
		l.t.Fatalf("post-copy has not ended: %+v", l.must("memory").Memory)
		return migrate.PostCopy{}
	}
}

func (l *lazyMove) members(group string) []int {
	pids, err := freezer.At(filepath.Join(l.groups, group)).Processes()
	if err != nil {
		l.t.Fatal(err)
	}
	return pids
}

// awaitBlocked waits until a thread of the process waits for the pager.
func (l *lazyMove) awaitBlocked() {
	l.t.Helper()
	await(l.t, func() bool {
		return slices.ContainsFunc(l.members("test"), func(pid int) bool { return strings.Contains(threadsOf(fmt.Sprint(pid)), "userfault") })
	})
}

func (l *lazyMove) killKeeper() {
	l.t.Helper()
	keepers := l.members("test.pages")
	if len(keepers) != 1 {
		l.t.Fatalf("the keepers are %v", keepers)
	}
	if err := unix.Kill(keepers[0], unix.SIGKILL); err != nil {
		l.t.Fatal(err)
	}
	await(l.t, func() bool { return len(l.members("test.pages")) == 0 })
}

// A changer is the program of testdata/postcopy.c.
type changer struct {
	t   *testing.T
	dir string
	pid int
}

func startChanger(t *testing.T, binary string, scenario ...string) *changer {
	t.Helper()
	c := &changer{t: t, dir: t.TempDir()}
	c.pid = startProgram(t, filepath.Join(c.dir, "log"), binary, append([]string{c.dir}, scenario...)...)
	c.await("ready")
	return c
}

func (c *changer) has(name string) bool {
	_, err := os.Stat(filepath.Join(c.dir, name))
	return err == nil
}

func (c *changer) tell(name string) {
	if err := os.WriteFile(filepath.Join(c.dir, name), nil, 0o644); err != nil {
		c.t.Fatal(err)
	}
}

func (c *changer) await(name string) {
	c.t.Helper()
	if await(c.t, func() bool { return c.has(name) || c.has("failed") }); c.has("failed") {
		c.t.Fatal("the program has failed")
	}
}

var builtChanger = flag.String("postcopy.program", "", "a static build of testdata/postcopy.c, for machines without a C compiler")

func buildChanger(t *testing.T) string {
	t.Helper()
	if *builtChanger != "" {
		return *builtChanger
	}
	binary := filepath.Join(t.TempDir(), "postcopy")
	if out, err := exec.Command(testenv.Tool(t, "cc"), "-O1", "-static", "-pthread", "-o", binary, "testdata/postcopy.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return binary
}

// onlyFaults restarts the source with a bandwidth limit that stalls the background transfer.
func onlyFaults(l *lazyMove) {
	l.cut()
	l.plan.PostCopy.BandwidthBytes = 1
	l.restartSource()
}

func (l *lazyMove) restartSource() {
	l.t.Helper()
	var err error
	if l.migration, err = l.host.Recover(l.t.Context(), l.plan, func(source.Plan) error { return nil }); err != nil {
		l.t.Fatal(err)
	}
	l.connect()
}

// startScenario migrates the program and starts a scenario. Its pages stay missing until it reads them.
func startScenario(t *testing.T, binary, name string) (*changer, *lazyMove) {
	t.Helper()
	c := startChanger(t, binary, name)
	l := moveLazily(t, c.pid, migrate.Options{Mode: migrate.ModePostCopy}, onlyFaults)
	c.tell("change")
	return c, l
}

// openGate delivers the event that the program delays, once its main thread has
// either finished the calls that overtake the event or been stopped by the pager.
func (l *lazyMove) openGate(c *changer) {
	l.t.Helper()
	const gate = 100 // GATE in the program
	process := procfs.Process{PID: l.members("test")[0]}
	table, err := process.OpenTable()
	if err != nil {
		l.t.Fatal(err)
	}
	defer unix.Close(table)
	await(l.t, func() bool {
		fd, err := unix.PidfdGetfd(table, gate, 0)
		if err != nil {
			return c.has("failed")
		}
		defer unix.Close(fd)
		if stat, _ := process.Read("stat"); !c.has("changed") && !strings.Contains(string(stat), ") t ") {
			return c.has("failed")
		}
		data := make([]byte, uffd.MessageBytes)
		_, err = unix.Read(fd, data)
		if m := uffd.Parse(data); m.Event == uffd.EventFork {
			unix.Close(int(uint32(m.Args[0])))
		}
		return err == nil
	})
}

// The kernel may report a call after later calls of other threads.
func TestPostCopyLateEvents(t *testing.T) {
	binary := buildChanger(t)
	for _, name := range []string{"late munmap", "late munmap of a grown mapping", "late fork"} {
		for _, restart := range testenv.Size([]bool{true}, []bool{false, true}) {
			t.Run(fmt.Sprintf("%s, restart %t", name, restart), func(t *testing.T) {
				c, l := startScenario(t, binary, name)
				l.openGate(c)
				c.await("changed")
				if restart {
					l.must("stop")
					l.cut()
					l.must("restart")
					l.connect()
				}
				c.tell("check")
				c.await("checked")
			})
		}
	}
}

// A child finds its pages at the new address if another thread's mremap had moved them but not returned.
func TestPostCopyForkDuringRemap(t *testing.T) {
	c, l := startScenario(t, buildChanger(t), "fork during mremap")
	c.await("waiting")
	c.await("watching")
	l.must("stop") // so that both events stay unread
	l.cut()
	c.tell("move")
	await(t, func() bool {
		process := procfs.Process{PID: l.members("test")[0]}
		tids, _ := process.Threads()
		return !slices.ContainsFunc(tids, func(tid int) bool {
			wchan, _ := process.Read(fmt.Sprintf("task/%d/wchan", tid))
			return !strings.HasPrefix(string(wchan), "userfaultfd_event_wait")
		})
	})
	l.must("restart")
	l.connect()
	c.await("forked")
	c.await("changed")
	l.must("stop") // the next agent learns the order from the log
	l.cut()
	l.must("restart")
	l.connect()
	c.tell("check")
	c.await("checked")
}

// The kernel cannot wait for a missing page in these accesses.
func TestPostCopyKernelAccesses(t *testing.T) {
	binary := buildChanger(t)
	for _, name := range []string{"priority mutex", "priority mutex under a signal handler", "robust list", "command line"} {
		t.Run(name, func(t *testing.T) {
			c, _ := startScenario(t, binary, "kernel: "+name)
			c.await("checked")
		})
	}
}

// A child does not receive the missing pages of a range that its parent has marked MADV_WIPEONFORK after the thaw.
func TestPostCopyWipeOnFork(t *testing.T) {
	binary := buildChanger(t)
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprintf("restart %t", restart), func(t *testing.T) {
			c, l := startScenario(t, binary, "wipe on fork")
			c.await("changed")
			if restart {
				l.must("stop")
				l.cut()
				l.must("restart")
				l.connect()
			}
			c.tell("check")
			c.await("checked")
		})
	}
}

// Reading /proc/PID/mem fails at a missing page, so a process that has it open needs pre-copy.
func TestPostCopyRefusesMemoryFile(t *testing.T) {
	c, options := startChanger(t, buildChanger(t), "memory file"), migrate.Options{Mode: migrate.ModeHybrid}.WithDefaults()
	host := newSource(t)
	a := newDestination(t).do(order{Do: "reserve", Inventory: inventoryOf(t, host, c.pid, options), Options: options})
	if len(a.Blockers) != 1 || !strings.Contains(a.Blockers[0].Detail, "/mem open") || !strings.Contains(a.Blockers[0].Hint, "--mode pre-copy") {
		t.Fatalf("the blockers are %v (%s)", a.Blockers, a.Error)
	}
	options.Mode = migrate.ModePreCopy
	move(t, host, c.pid, options)
	c.tell("change")
	c.tell("check")
	c.await("checked")
}

// Pages must arrive although some thread always has an event outstanding.
func TestPostCopyEndlessEvents(t *testing.T) {
	c, _ := startScenario(t, buildChanger(t), "endless events")
	c.tell("check")
	c.await("checked")
}

// A child that waits for a page must not outlive the agent and the keeper, whichever ends last.
func TestPostCopyKillsChild(t *testing.T) {
	binary := buildChanger(t)
	for _, name := range testenv.Size([]string{"fork,agent", "setsid,keeper"}, []string{"fork,agent", "fork,keeper", "setsid,agent", "setsid,keeper"}) {
		t.Run(name, func(t *testing.T) {
			scenario, last, _ := strings.Cut(name, ",")
			c, l := startScenario(t, binary, scenario)
			c.await("forked")
			l.cut()
			c.tell("check")
			l.awaitBlocked()
			if last == "agent" {
				l.killKeeper()
			}
			l.must("stop")
			if last == "keeper" {
				l.killKeeper()
			}
			await(t, func() bool { return len(l.members("test")) == 0 })
			l.must("restart")
			if c.has("failed") {
				t.Error("the program has read wrong pages")
			}
		})
	}
}

func TestPostCopy(t *testing.T) {
	binary := buildChanger(t)
	// The background transfer is so slow that the program finds its pages missing.
	start := func(t *testing.T) (*changer, *lazyMove) {
		c := startChanger(t, binary)
		l := moveLazily(t, c.pid, migrate.Options{Mode: migrate.ModePostCopy, BandwidthBytes: 256 << 10, Verify: true})
		if memory := l.must("memory").Memory; memory.MissingPages == 0 {
			t.Fatalf("no page is missing after the thaw: %+v", memory)
		}
		return c, l
	}
	for name, disturb := range map[string]func(*changer, *lazyMove){
		"undisturbed": func(c *changer, _ *lazyMove) { c.tell("check") },
		"broken link": func(c *changer, l *lazyMove) {
			l.cut()
			c.tell("check")
			l.awaitBlocked()
			l.connect()
		},
		"destination agent restarts": func(c *changer, l *lazyMove) {
			l.must("stop")
			l.cut()
			c.tell("check")
			l.awaitBlocked()
			l.must("restart")
			l.connect()
		},
		"source agent restarts": func(c *changer, l *lazyMove) {
			l.cut()
			c.tell("check")
			l.awaitBlocked()
			l.restartSource()
		},
		"keeper is killed": func(c *changer, l *lazyMove) {
			l.cut()
			await(l.t, func() bool { return l.must("memory").Memory.Disconnected })
			l.killKeeper()
			l.connect()
			c.tell("check")
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "destination agent restarts" {
				testenv.Long(t)
			}
			c, l := start(t)
			c.tell("change")
			c.await("changed")
			disturb(c, l)
			c.await("checked")
			if outcome := l.awaitOutcome(); outcome.Lost != "" || outcome.MissingPages != 0 || outcome.Pages == 0 {
				t.Errorf("the outcome is %+v", outcome)
			}
			if keepers := l.members("test.pages"); len(keepers) > 0 {
				t.Errorf("the keeper %v is left", keepers)
			}
			if l.must("forget"); len(l.members("test")) != 1 {
				t.Error("the process has not survived the end of post-copy")
			}
		})
	}
	t.Run("source copy is killed", func(t *testing.T) {
		c, l := start(t)
		if err := unix.Kill(c.pid, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		if outcome := l.awaitOutcome(); !strings.Contains(outcome.Lost, "frozen copy on the source was killed") {
			t.Errorf("the outcome is %+v", outcome)
		}
		await(t, func() bool { return len(l.members("test")) == 0 })
	})
	t.Run("agent and keeper die", func(t *testing.T) {
		c, l := start(t)
		l.must("stop")
		l.killKeeper()
		await(t, func() bool { return len(l.members("test")) == 0 })
		l.must("restart")
		if memory := l.must("memory").Memory; memory.Lost == "" || c.has("failed") {
			t.Errorf("the outcome is %+v; the program has seen wrong pages: %t", memory, c.has("failed"))
		}
	})
}

// A process that writes faster than its pages are sent.
func TestWriteHeavy(t *testing.T) {
	args := []string{"memory", "-size", "16MiB", "-rate", "20000", "-threads", "2", "-churn"}
	options := migrate.Options{BandwidthBytes: 4 << 20, MaxDowntime: 10 * time.Millisecond, Verify: true}
	testenv.Long(t)
	t.Run("hybrid", func(t *testing.T) {
		w, options := startWorkload(t, args...), options
		options.Mode, options.MaxRounds = migrate.ModeHybrid, 2
		l := moveLazily(t, w.pid, options)
		w.ask()
		if outcome := l.awaitOutcome(); outcome.Lost != "" || outcome.Pages == 0 {
			t.Errorf("the outcome is %+v", outcome)
		}
		w.ask()
	})
	t.Run("auto-converge", func(t *testing.T) {
		w, options := startWorkload(t, args...), options
		options.AutoConverge, options.MaxThrottle, options.MaxRounds = true, 90, 12
		rounds := move(t, newSource(t), w.pid, options.WithDefaults()).measured.Rounds
		w.ask()
		most := slices.MaxFunc(rounds, func(a, b migrate.Round) int { return a.Throttle - b.Throttle }).Throttle
		if most == 0 || most > options.MaxThrottle || rounds[len(rounds)-1].Throttle != 0 {
			t.Errorf("the rounds are %+v", rounds)
		}
	})
}

// A Go program that keeps changing its mappings.
func TestPostCopyWorkload(t *testing.T) {
	w := startWorkload(t, "memory", "-size", "16MiB", "-rate", "1000", "-threads", "2", "-churn", "-workers", "1")
	l := moveLazily(t, w.pid, migrate.Options{Mode: migrate.ModePostCopy, MaxRounds: 4})
	w.ask()
	if outcome := l.awaitOutcome(); outcome.Lost != "" || outcome.Pages == 0 {
		t.Errorf("the outcome is %+v", outcome)
	}
	w.ask()
}
