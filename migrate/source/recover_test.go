package source

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/parasite"
)

// agentOrders makes the started test binary an agent: a file with its orders.
const agentOrders = "PAGURUS_SOURCE_AGENT"

type agentJob struct {
	Migration string
	PID       int
	Address   string // of the destination
	Plan      string // where the plan is kept
	Do        string
}

// What an agent does until it is killed.
const (
	doMove     = "move" // up to the promise, for ever
	doRehearse = "rehearse"
	doInspect  = "inspect" // again and again
	doLocks    = "locks"   // a move that is undone, which starts for who kills it when the locks are about to be released
	doRetake   = "retake"  // likewise, when they are about to be taken back
	doMap      = "map"     // what is ours into the process
)

// runAgent moves a process until it is killed.
func runAgent() {
	if err := actAsAgent(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(1)
}

func actAsAgent() error {
	text, err := os.ReadFile(os.Getenv(agentOrders))
	if err != nil {
		return err
	}
	var job agentJob
	if err := json.Unmarshal(text, &job); err != nil {
		return err
	}
	ctx := context.Background()
	h, err := New(ctx, HostConfig{})
	if err != nil {
		return err
	}
	begin := sync.OnceFunc(func() { fmt.Fprintln(os.Stdout, "start") })
	c := Config{
		Migration: job.Migration, PID: job.PID, Options: migrate.Options{Rehearse: job.Do == doRehearse},
		Save: func(p Plan) error {
			if job.Do == doLocks && p.Locks != nil {
				defer begin()
			}
			return savePlan(job.Plan, p)
		},
	}
	if job.Do == doInspect {
		begin()
		for {
			if _, err := h.Inspect(ctx, c); err != nil {
				return err
			}
			if err := os.Remove(job.Plan); err != nil {
				return err
			}
		}
	}
	m, err := h.Start(ctx, c)
	if err != nil {
		return err
	}
	if job.Do == doMap {
		if err := leaveOurs(ctx, m); err != nil {
			return err
		}
		begin()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}
	conn, err := net.Dial("tcp", job.Address)
	if err != nil {
		return err
	}
	if job.Do != doLocks && job.Do != doRetake {
		begin()
	}
	for {
		err := m.Run(ctx, conn, &recorder{})
		begin()
		fmt.Fprintln(os.Stdout, "run", err)
		if job.Do == doMove {
			_, _ = io.Copy(io.Discard, os.Stdin) // for ever
		}
		if _, err := m.Resume(ctx); err != nil {
			return err
		}
		fmt.Fprintln(os.Stdout, "resumed")
		_, _ = io.Copy(io.Discard, os.Stdin)
	}
}

// leaveOurs puts into a process what an agent may leave there.
func leaveOurs(ctx context.Context, m *Migration) error {
	mapScratch := func(ctx context.Context) error {
		var all []int
		for i := range m.tree.processes {
			all = append(all, i)
		}
		return m.tree.mapScratchIn(ctx, all)
	}
	for _, do := range []func(context.Context) error{m.tree.enclose, m.tree.stop, mapScratch} {
		if err := do(ctx); err != nil {
			return err
		}
	}
	m.plan.Injecting = true
	if err := m.save(); err != nil {
		return err
	}
	_, err := m.processes[0].Stopped.First().Syscall(ctx, unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK|dirty.UserModeOnly)
	return err
}

func savePlan(path string, p Plan) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func loadPlan(path string) (plan Plan, found bool, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return plan, false, nil
	}
	if err != nil {
		return plan, false, err
	}
	return plan, true, json.Unmarshal(text, &plan)
}

// An agent that is killed at any moment leaves a process that runs, or that the
// next agent can let run; nothing of the migration is left on it.
func TestAgentKilled(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "churn")
	was := look(t, h, v.pid)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	states := make(map[string]int)
	executable := countExecutable(t, v.pid)
	for i := range 18 {
		plan := filepath.Join(t.TempDir(), "plan")
		job := agentJob{Migration: fmt.Sprintf("%s-%d", testName(t), i), PID: v.pid, Plan: plan, Do: []string{doMove, doRehearse, doInspect}[i%3]}
		killAgent(t, job, time.Duration(random.Int64N(int64(250*time.Millisecond))))
		p, found, err := loadPlan(plan)
		if err != nil {
			t.Fatal(err)
		}
		if !found {
			states["untouched"]++
			continue
		}
		m, err := h.Recover(t.Context(), p, func(p Plan) error { return savePlan(plan, p) })
		if err != nil {
			t.Fatal(err)
		}
		frozen, err := m.tree.group.Frozen()
		if err != nil {
			t.Fatal(err)
		}
		states[fmt.Sprintf("%s frozen=%v at=%v", job.Do, frozen, p.FrozenAt != 0)]++
		resumed, err := m.Resume(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if resumed.KilledAtSource || resumed.Downtime > 0 != (p.FrozenAt != 0) {
			t.Errorf("resumed %+v by plan %+v", resumed, p)
		}
		was.untouched(t, h, v.pid)
		if _, err := os.Stat(p.Group); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("group is left over: %v", err)
		}
		if now := countExecutable(t, v.pid); now > executable {
			t.Fatalf("executable memory is left over by plan %+v", p)
		}
	}
	t.Logf("killed in these states: %v", states)
	v.finish()
}

// killAgent starts an agent and kills it some time after it has begun.
func killAgent(t *testing.T, job agentJob, after time.Duration) {
	t.Helper()
	r := newReplica()
	job.Address = r.listen(t)
	text, err := json.Marshal(job)
	if err != nil {
		t.Fatal(err)
	}
	orders := job.Plan + ".job"
	if err := os.WriteFile(orders, text, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), agentOrders+"="+orders)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close()
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil || line != "start\n" {
		t.Fatalf("agent says %q (%v)", line, err)
	}
	<-time.After(after)
	if err := cmd.Process.Kill(); err != nil {
		t.Error(err)
	}
	_ = cmd.Wait()
	if job.Do != doInspect && job.Do != doMap {
		<-r.ended
	}
}

// countExecutable counts mappings like those that remote calls are made from.
func countExecutable(t *testing.T, pid int) (n int) {
	t.Helper()
	vmas, err := procfs.Process{PID: pid}.Maps()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range vmas {
		if m.Prot == unix.PROT_READ|unix.PROT_EXEC && m.Name == "" {
			n++
		}
	}
	return n
}

// A victim whose frozen copy an agent has left behind after the promise can be
// disposed of by the next one.
func TestDisposeRecovered(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "idle")
	plan := filepath.Join(t.TempDir(), "plan")
	r := newReplica()
	m, err := h.Start(t.Context(), Config{
		Migration: testName(t), PID: v.pid,
		Save: func(p Plan) error { return savePlan(plan, p) },
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Run(t.Context(), r.connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	dropTracers(t, m)
	p, found, err := loadPlan(plan)
	if err != nil || !found {
		t.Fatal(err)
	}
	next, err := h.Recover(t.Context(), p, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := next.Dispose(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := v.cmd.Wait(); err == nil {
		t.Error("victim ends well")
	}
	v.ended = true
	if _, err := os.Stat(p.Group); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("group is left over: %v", err)
	}
	if err := m.leave(t.Context()); err != nil {
		t.Error(err)
	}
	// And a process that is gone leaves nothing to resume.
	gone, err := h.Recover(t.Context(), p, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	if resumed, err := gone.Resume(t.Context()); err != nil || !resumed.KilledAtSource {
		t.Errorf("%+v, %v", resumed, err)
	}
}

// What could not be undone is undone by the next try: the process runs, the group
// stays until then.
func TestResumedInTwoTries(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "churn")
	was := look(t, h, v.pid)
	m := start(t, h, v.pid, migrate.Options{})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	below := m.tree.group.Child("below")
	if err := below.Make(); err != nil {
		t.Fatal(err)
	}
	first, err := m.Resume(t.Context())
	if err == nil || first.Downtime <= 0 || first.KilledAtSource {
		t.Fatalf("with a group that cannot be removed: %+v, %v", first, err)
	}
	if frozen, err := m.tree.group.Frozen(); err != nil || frozen {
		t.Errorf("frozen: %v, %v", frozen, err)
	}
	if err := below.Remove(t.Context()); err != nil {
		t.Fatal(err)
	}
	if again, err := m.Resume(t.Context()); err != nil || again.Downtime != first.Downtime || again.KilledAtSource {
		t.Errorf("%+v, %v instead of %+v", again, err, first)
	}
	if _, err := os.Stat(m.tree.group.Dir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("group is left over: %v", err)
	}
	was.untouched(t, h, v.pid)
	v.finish()
}

// So it is with the end of a frozen copy: what another try finds is dead already.
func TestDisposedInTwoTries(t *testing.T) {
	testenv.Long(t)
	h := newHost(t)
	v := startVictim(t, "churn")
	m := start(t, h, v.pid, migrate.Options{})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	other := startHolder(t, "", nil)
	below := m.tree.group.Child("below")
	if err := errors.Join(m.tree.group.Add(other.Process.Pid), below.Make()); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Dispose(t.Context()); err == nil {
		t.Fatal("a group that cannot be removed is no problem")
	}
	if err := other.Wait(); err == nil { // it could be of the tree, and would run on both hosts
		t.Error("who else is in the group ends well")
	}
	if err := below.Remove(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Dispose(t.Context()); err != nil {
		t.Error(err)
	}
	if err := v.cmd.Wait(); err == nil {
		t.Error("victim ends well")
	}
	v.ended = true
	if _, err := os.Stat(m.tree.group.Dir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("group is left over: %v", err)
	}
}

// A process that an agent has left frozen, and that the next one cannot stop at
// first, stays frozen until it can be mended.
func TestMendedLater(t *testing.T) {
	testenv.Long(t)
	h := newHost(t)
	v := startVictim(t, "churn")
	was := look(t, h, v.pid)
	lost := start(t, h, v.pid, migrate.Options{})
	if err := lost.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	dropTracers(t, lost)
	if err := lost.processes.Close(); err != nil {
		t.Fatal(err)
	}
	m, err := h.Recover(t.Context(), lost.plan, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	debugger := parasite.NewTracer()
	traced, err := debugger.Seize(v.pid)
	if err == nil {
		err = traced.StopThread(t.Context(), v.pid)
	}
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := m.Resume(t.Context()); err == nil {
			t.Fatal("resumed under a debugger")
		}
		if frozen, err := m.tree.group.Frozen(); err != nil || !frozen {
			t.Fatalf("frozen: %v, %v", frozen, err)
		}
	}
	if err := errors.Join(traced.Detach(), debugger.Close()); err != nil {
		t.Fatal(err)
	}
	if resumed, err := m.Resume(t.Context()); err != nil || resumed.KilledAtSource || resumed.Lost != "" {
		t.Errorf("%+v, %v", resumed, err)
	}
	was.untouched(t, h, v.pid)
	v.finish()
}

// What an agent has left in a process is taken out of the children, too, that the process has had since, and that may
// be all that is left.
func TestBornAfterDeath(t *testing.T) {
	for _, alone := range []bool{false, true} {
		t.Run(fmt.Sprintf("alone=%v", alone), func(t *testing.T) {
			h := newHost(t)
			c := startHolder(t, forker, nil)
			parent := c.Process.Pid
			executable := countExecutable(t, parent)
			plan := filepath.Join(t.TempDir(), "plan")
			killAgent(t, agentJob{Migration: testName(t), PID: parent, Plan: plan, Do: doMap}, 0)
			fork(t, parent)
			family := []int{parent, onlyChild(t, parent)}
			for _, pid := range family {
				if fds, err := tracee.Userfaultfds(pid); err != nil || len(fds) != 1 || countExecutable(t, pid) != executable+1 {
					t.Errorf("nothing is left in process %d: %v, %v", pid, fds, err)
				}
			}
			if alone {
				family = family[1:]
				if err := c.Process.Kill(); err != nil {
					t.Fatal(err)
				}
				_ = c.Wait() // killed
			}
			p, found, err := loadPlan(plan)
			if err != nil || !found {
				t.Fatal(err)
			}
			m, err := h.Recover(t.Context(), p, func(Plan) error { return nil })
			if err != nil {
				t.Fatal(err)
			}
			if resumed, err := m.Resume(t.Context()); err != nil || resumed.Lost != "" {
				t.Errorf("%+v, %v", resumed, err)
			}
			for _, pid := range family {
				if fds, err := tracee.Userfaultfds(pid); err != nil || len(fds) > 0 || countExecutable(t, pid) != executable {
					t.Errorf("something is left in process %d: %v, %v", pid, fds, err)
				}
			}
		})
	}
}

// One process that has been killed, or has ended by itself as an agent's death let it run, does not keep the others from being mended.
func TestEndedBeforeMending(t *testing.T) {
	for _, frozen := range []bool{true, false} {
		t.Run(fmt.Sprintf("frozen=%v", frozen), func(t *testing.T) {
			h := newHost(t)
			parent, child, _ := startFamily(t)
			lost := start(t, h, parent, migrate.Options{})
			if err := lost.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
				t.Fatal(err)
			}
			dropTracers(t, lost)
			if err := lost.processes.Close(); err != nil {
				t.Fatal(err)
			}
			if !frozen {
				if err := lost.tree.group.Thaw(); err != nil {
					t.Fatal(err)
				}
			}
			m, err := h.Recover(t.Context(), lost.plan, func(Plan) error { return nil })
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(unix.Kill(child, unix.SIGKILL), m.processes[1].AwaitExit(t.Context())); err != nil {
				t.Fatal(err)
			}
			if resumed, err := m.Resume(t.Context()); err != nil || resumed.KilledAtSource || (resumed.Lost != "") != frozen {
				t.Errorf("%+v, %v", resumed, err)
			}
		})
	}
}

// Memory of the program's is not taken for ours because it lies where ours was in another process.
func TestMemoryIsNotOurs(t *testing.T) {
	h := newHost(t)
	pid := startHolder(t, "memory = mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)", nil).Process.Pid
	mapped := func() (all []image.AddressRange) {
		vmas, err := procfs.Process{PID: pid}.Maps()
		if err != nil {
			t.Fatal(err)
		}
		for i := range vmas {
			all = append(all, image.AddressRange{Start: vmas[i].Start, End: vmas[i].End})
		}
		return all
	}
	before := mapped()
	at := slices.IndexFunc(before, func(r image.AddressRange) bool { return r.Bytes() >= 64<<20 })
	lost := start(t, h, pid, migrate.Options{})
	if err := lost.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	plan := lost.plan
	plan.Processes = slices.Clone(plan.Processes)
	scratch := parasite.ScratchAt(uintptr(before[at].Start + 32<<20))
	plan.Processes[0].Scratch = &scratch
	m, err := h.Recover(t.Context(), plan, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	if resumed, err := m.Resume(t.Context()); err != nil || resumed.Lost != "" {
		t.Errorf("%+v, %v", resumed, err)
	}
	if after := mapped(); !slices.Equal(before, after) {
		t.Errorf("mapped before: %x, after: %x", before, after)
	}
}

// dropTracers detaches from a migration's processes for good, as the death of its agent would.
func dropTracers(t *testing.T, m *Migration) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tree.observed = nil // or seizeLater would attach again
	for _, p := range m.processes {
		if err := p.Release(); err != nil {
			t.Fatal(err)
		}
	}
}
