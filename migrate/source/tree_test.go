package source

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/pageserver"
)

// spawn is a program whose child cannot execute another one before somebody writes to a pipe.
const spawn = `
pipe = os.environ["DIR"] + "/pipe"
os.mkfifo(pipe)
os.write(3, b"ready")
os.close(3)
while not os.path.exists(os.environ["DIR"] + "/go"):
	time.sleep(0.001)
child = os.posix_spawnp("sleep", ["sleep", "1000"], os.environ, file_actions=[(os.POSIX_SPAWN_OPEN, 9, pipe, os.O_RDONLY, 0), (os.POSIX_SPAWN_CLOSE, 9)])
os.waitpid(child, 0)
`

// A spawner is a process whose child is about to execute a program.
type spawner struct {
	t   *testing.T
	pid int
	dir string
}

func startSpawner(t *testing.T) *spawner {
	t.Helper()
	c := startHolder(t, "import time\n"+spawn, nil)
	dir, _ := strings.CutPrefix(c.Env[len(c.Env)-1], "DIR=")
	return &spawner{t, c.Process.Pid, dir}
}

func (s *spawner) begin() (child int) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, "go"), nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
	for {
		children, err := procfs.Process{PID: s.pid}.Children()
		if err != nil {
			s.t.Fatal(err)
		}
		if len(children) == 1 {
			s.t.Cleanup(func() { _ = unix.Kill(children[0], unix.SIGKILL) })
			if _, shares := task.Executing(children[0], false); shares {
				return children[0]
			}
		}
		<-time.After(time.Millisecond)
	}
}

// end lets the child execute its program.
func (s *spawner) end() {
	file, err := os.OpenFile(filepath.Join(s.dir, "pipe"), os.O_WRONLY, 0)
	if err == nil {
		err = file.Close()
	}
	if err != nil {
		s.t.Error(err)
	}
}

// A child that is about to execute a program when the migration begins goes along.
func TestExecutingChild(t *testing.T) {
	h := newHost(t)
	s := startSpawner(t)
	child := s.begin()
	m := start(t, h, s.pid, migrate.Options{})
	go func() {
		for !m.tree.group.Was(s.pid) {
			<-time.After(time.Millisecond)
		}
		s.end()
	}()
	r := newReplica()
	if err := m.Run(t.Context(), r.connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	if len(r.image.Processes) != 2 || r.image.Processes[1].PID != child {
		t.Errorf("%d processes have moved", len(r.image.Processes))
	}
}

// A tree in which a child is about to execute a program cannot be stopped. It is not left frozen for that, neither by
// an agent nor by the next one.
func TestFrozenWhileExecuting(t *testing.T) {
	h := newHost(t)
	s := startSpawner(t)
	lost := start(t, h, s.pid, migrate.Options{})
	if err := lost.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	child := s.begin()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := lost.tree.freezeTree(ctx); !errors.Is(err, kind.ErrTryAgain) {
		t.Errorf("freezing it: %v", err)
	}
	if frozen, err := lost.tree.group.Frozen(); err != nil || frozen {
		t.Errorf("frozen: %v, %v", frozen, err)
	}
	if err := lost.tree.group.Freeze(t.Context()); err != nil {
		t.Fatal(err)
	}
	m, err := h.Recover(t.Context(), lost.plan, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for frozen := true; frozen; frozen, _ = m.tree.group.Frozen() {
			<-time.After(time.Millisecond)
		}
		s.end()
	}()
	if resumed, err := m.Resume(t.Context()); err != nil || resumed.Lost != "" {
		t.Errorf("%+v, %v", resumed, err)
	}
	for _, pid := range []int{s.pid, child} {
		if status, err := (procfs.Process{PID: pid}).Status(); err != nil || status.TracerPID != 0 || status.State == 't' {
			t.Errorf("process %d: %+v, %v", pid, status, err)
		}
	}
}

// What others start on the host does not make a difference to the tree's shared memory.
func TestLives(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, forker, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	before := m.tree.countLives()
	if err := exec.Command("true").Run(); err != nil {
		t.Fatal(err)
	}
	if now := m.tree.countLives(); now != before {
		t.Errorf("%+v after %+v, though the tree has started nothing", now, before)
	}
	fork(t, parent)
	if now := m.tree.countLives(); now == before {
		t.Errorf("still %+v, though the tree has started a process", now)
	}
}

// family is a program with a child and a grandchild, which executes another program when it is told to.
const family = `
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
child = os.fork()
if child == 0:
	os.close(3)
	if os.fork() == 0:
		signal.sigwait({signal.SIGUSR2})
		os.execvp("sleep", ["sleep", "1000"])
	while True:
		signal.pause()
while not open("/proc/%d/task/%d/children" % (child, child)).read():
	pass
`

func startFamily(t *testing.T) (parent, child, grandchild int) {
	t.Helper()
	parent = startHolder(t, family, nil).Process.Pid
	child = onlyChild(t, parent)
	grandchild = onlyChild(t, child)
	t.Cleanup(func() { _ = errors.Join(unix.Kill(child, unix.SIGKILL), unix.Kill(grandchild, unix.SIGKILL)) })
	return parent, child, grandchild
}

func onlyChild(t *testing.T, pid int) int {
	t.Helper()
	children, err := procfs.Process{PID: pid}.Children()
	if err != nil || len(children) != 1 {
		t.Fatalf("process %d has the children %v, %v", pid, children, err)
	}
	return children[0]
}

// groupOf is the control group that a process is in.
func groupOf(t *testing.T, h *Host, pid int) freezer.Group {
	t.Helper()
	g, err := freezer.Of(h.config.CgroupRoot, pid)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

// A process that another migration has frozen stays so, whoever looks at its parent; and who is in a tree that moves
// does not move by itself.
func TestTwoMigrations(t *testing.T) {
	h := newHost(t)
	h.calls = nil // the tree then has one cgroup; TestSiblingCgroupIsBusy has the case of two
	parent, child, grandchild := startFamily(t)
	m := start(t, h, child, migrate.Options{})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	dropTracers(t, m) // its control group alone holds it
	for _, pid := range []int{parent, grandchild} {
		c := inspection(pid)
		c.Live = func(migration string) bool { return migration == m.config.Migration }
		in, err := h.Inspect(t.Context(), c)
		if err != nil || len(in.Blockers) != 1 || in.Blockers[0].Code != migrate.CodeBusy {
			t.Errorf("looking at process %d: %+v, %v", pid, in, err)
		}
	}
	for _, pid := range []int{child, grandchild} {
		if g := groupOf(t, h, pid); g != m.tree.group.Group {
			t.Errorf("process %d is in %s", pid, g.Dir())
		}
	}
	if frozen, err := m.tree.group.Frozen(); err != nil || !frozen {
		t.Errorf("frozen: %v, %v", frozen, err)
	}
}

// Who has a control group of its own stays there: it would be empty, and those who have made it may remove it.
func TestOtherGroup(t *testing.T) {
	h := newHost(t)
	parent, child, _ := startFamily(t)
	before := groupOf(t, h, parent)
	for name, left := range map[string]bool{groupPrefix + "left-over": true, "other": false} {
		other := before.Child(fmt.Sprint(name, "-", os.Getpid()))
		if err := errors.Join(other.Make(), other.Add(child)); err != nil {
			t.Fatal(err)
		}
		in, err := h.Inspect(t.Context(), inspection(parent))
		if err != nil || (len(in.Blockers) == 0) != left {
			t.Errorf("%s: %+v, %v", name, in, err)
		}
		want := other
		if left { // of a migration that is over
			want = before
		}
		if now := groupOf(t, h, child); now != want {
			t.Errorf("the child is in %s instead of %s", now.Dir(), want.Dir())
		}
		if err := errors.Join(before.Add(child), other.Remove(t.Context())); err != nil {
			t.Error(err)
		}
	}
}

// Who is moved into another control group while the tree moves would not be frozen with the others.
func TestMovedOut(t *testing.T) {
	h := newHost(t)
	for _, frozen := range []bool{false, true} {
		t.Run(fmt.Sprintf("frozen=%v", frozen), func(t *testing.T) {
			parent, _, grandchild := startFamily(t)
			m := start(t, h, parent, migrate.Options{})
			moveOut := func() {
				if err := m.tree.group.Parent().Add(grandchild); err != nil {
					t.Error(err)
				}
			}
			r, events := newReplica(), &recorder{}
			if frozen {
				events.onFrozen = moveOut
			} else {
				r.onRound = func(n uint32) {
					if n == 0 {
						moveOut()
					}
				}
			}
			err := m.Run(t.Context(), r.connect(t), events)
			if _, ok := errors.AsType[*BlockedError](err); !ok || len(events.promised) > 0 {
				t.Errorf("it ends with %v and %d promises", err, len(events.promised))
			}
		})
	}
}

// Who ends just when the tree is enclosed leaves nobody behind.
func TestEndsWhileEnclosed(t *testing.T) {
	h := newHost(t)
	parent, child, grandchild := startFamily(t)
	m := start(t, h, parent, migrate.Options{})
	m.config.Live = func(string) bool { // is asked before a process joins
		if !m.tree.group.Was(parent) {
			return false
		}
		if err := unix.Kill(child, unix.SIGKILL); err != nil {
			t.Error(err)
		}
		for {
			if stat, err := (procfs.Process{PID: grandchild}).Stat(); err != nil || stat.PPID != child {
				return false
			}
		}
	}
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(m.pids(), grandchild) {
		t.Errorf("the tree consists of %v, without %d", m.pids(), grandchild)
	}
}

// Who has lost his parent begins anew, also if he has executed another program before.
func TestOrphan(t *testing.T) {
	h := newHost(t)
	parent, child, grandchild := startFamily(t)
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	known := func() *tracee.Process {
		t.Helper()
		if err := m.tree.follow(); err != nil {
			t.Fatal(err)
		}
		if last := m.processes[len(m.processes)-1]; last.PID == grandchild {
			return last
		}
		t.Fatalf("the tree consists of %v", m.pids())
		return nil
	}
	first := known()
	if err := unix.Kill(grandchild, unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	for !first.LeftMemory() {
		<-time.After(time.Millisecond)
	}
	second := known()
	if err := unix.Kill(child, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for !orphaned(second) {
		<-time.After(time.Millisecond)
	}
	if third := known(); first == second || second == third {
		t.Error("it is taken for what it was")
	}
}

// A child that is killed when the tree is frozen already does not end the migration.
func TestKilledWhileFrozen(t *testing.T) {
	h := newHost(t)
	parent, child, _ := startFamily(t)
	m := start(t, h, parent, migrate.Options{})
	if err := errors.Join(m.tree.enclose(t.Context()), m.tree.freezeTree(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(unix.Kill(child, unix.SIGKILL), m.processes[1].AwaitExit(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := seize(t.Context(), m.processes); !errors.Is(err, kind.ErrTryAgain) {
		t.Errorf("stopping the others: %v", err)
	}
	if err := m.tree.release(); err != nil {
		t.Fatal(err)
	}
	if err := m.tree.standing(t.Context(), func() error { return nil }); err != nil {
		t.Errorf("stopping them again: %v", err)
	}
}

// A process that ends before it is tracked has no tracker.
func TestEndedUntracked(t *testing.T) {
	h := newHost(t)
	parent, child, _ := startFamily(t)
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(child, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for !m.processes[1].Exited() {
		<-time.After(time.Millisecond)
	}
	h.tracker = dirty.KindSoftDirty
	if err := m.tree.track(t.Context()); err != nil || m.processes[1].Tracker != nil {
		t.Errorf("%v, %v", m.processes[1].Tracker, err)
	}
}

// A process that starts one program after the other.
func TestBrood(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "brood")
	for range 2 {
		m := start(t, h, v.pid, migrate.Options{Rehearse: true, MaxRounds: 8})
		r := newReplica()
		if err := m.Run(t.Context(), r.connect(t), &recorder{}); err != nil {
			t.Fatal(err)
		}
		r.compare(t)
		if _, err := m.Resume(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	v.finish()
}

// forker is a program that has one more child each time that it is told to.
const forker = `
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
os.write(3, b"ready")
os.close(3)
while True:
	signal.sigwait({signal.SIGHUP})
	if os.fork() == 0:
		while True:
			signal.pause()
`

// fork has a forker have its first child.
func fork(t *testing.T, pid int) {
	t.Helper()
	if err := unix.Kill(pid, unix.SIGHUP); err != nil {
		t.Fatal(err)
	}
	for {
		children, err := procfs.Process{PID: pid}.Children()
		if err != nil {
			t.Fatal(err)
		}
		if len(children) > 0 {
			t.Cleanup(func() { _ = unix.Kill(children[0], unix.SIGKILL) })
			return
		}
	}
}

// What a process writes to shared memory before it is tracked is not overlooked.
func TestWrittenUntracked(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, forker, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{})
	if err := errors.Join(m.tree.enclose(t.Context()), m.tree.track(t.Context())); err != nil {
		t.Fatal(err)
	}
	fork(t, parent)
	if _, err := m.surveyRunning(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if now := m.tree.countLives(); now == m.tree.lives {
		t.Errorf("still %+v, though a process was not tracked", now)
	}
}

// The memory of a large process that begins just before the freeze does not cross in it, and what it shares with others not again.
func TestLargeChild(t *testing.T) {
	testenv.Long(t)
	h := newHost(t)
	const private, shared = 256 << 20, 64 << 20
	parent := startHolder(t, fmt.Sprintf(`
private = os.urandom(%d)
shared = mmap.mmap(-1, %d)
shared.write(private[:len(shared)])
`, private, shared)+forker, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{MaxDowntime: 10 * time.Millisecond})
	r, events := newReplica(), &recorder{}
	r.onRound = func(n uint32) {
		if n == 1 {
			fork(t, parent)
		}
	}
	if err := m.Run(t.Context(), r.connect(t), events); err != nil {
		t.Fatal(err)
	}
	r.compare(t)
	got := m.Measured()
	if last := got.Rounds[len(got.Rounds)-1]; last.Bytes > private/4 {
		t.Errorf("%d bytes have crossed in the freeze", last.Bytes)
	}
	if most := uint64(2*private + shared + shared/2); len(r.image.Processes) != 2 || got.Bytes > most {
		t.Errorf("%d processes, %d bytes instead of %d", len(r.image.Processes), got.Bytes, most)
	}
}

// The destination need not have what a program had that has ended meanwhile.
func TestEndedProgram(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, `
path = os.environ["DIR"] + "/file"
open(path, "w").write("x" * 4096)
if os.fork() == 0:
	os.close(3)
	private = mmap.mmap(os.open(path, os.O_RDONLY), 4096, mmap.MAP_PRIVATE, mmap.PROT_READ)
	shared = mmap.mmap(-1, 1 << 20)
	shared.write(b"x" * (1 << 20))
	open(path + ".mapped", "w")
	while True:
		signal.pause()
while not os.path.exists(path + ".mapped"):
	pass
`, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{})
	if err := errors.Join(m.tree.enclose(t.Context()), m.tree.track(t.Context())); err != nil {
		t.Fatal(err)
	}
	look := func(n uint32) (mapped bool, s *precopy.Survey) {
		t.Helper()
		s, err := m.surveyRunning(t.Context(), n)
		if err != nil || len(file.Objects(m.dump)) != 1 {
			t.Fatalf("%d objects, %v", len(file.Objects(m.dump)), err)
		}
		return slices.ContainsFunc(s.Layout.Files, func(f image.File) bool { return filepath.Base(f.Path) == "file" }), s
	}
	if mapped, _ := look(0); !mapped || sharedSent(m) != 1<<20 {
		t.Errorf("before: %v, %d bytes", mapped, sharedSent(m))
	}
	child := m.processes[1]
	if err := errors.Join(unix.Kill(child.PID, unix.SIGKILL), child.AwaitExit(t.Context())); err != nil {
		t.Fatal(err)
	}
	mapped, s := look(1)
	dropped := slices.ContainsFunc(s.Drops, func(r pageserver.Run) bool { return uint32(r.Space) == file.Objects(m.dump)[0].Space && r.Pages == 256 })
	if mapped || !dropped || file.Objects(m.dump)[0].File != nil {
		t.Errorf("after: %v, %v", mapped, s.Drops)
	}
}

// Who ends when the tree goes on was not killed while it stood still.
func TestEndsWhenResumed(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, `
for _ in range(20):
	if os.fork() == 0:
		os.close(3)
		signal.pause()
`, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{Rehearse: true})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	for _, p := range m.processes[1:] {
		t.Cleanup(func() { _ = unix.Kill(p.PID, unix.SIGKILL) })
	}
	if err := unix.Kill(m.processes[1].PID, unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if resumed, err := m.Resume(t.Context()); err != nil || resumed.Lost != "" {
		t.Errorf("%+v, %v", resumed, err)
	}
}

// The destination need not make what a process has that is gone as soon as it was met: it could not, perhaps.
func TestObjectOfBriefChild(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, `
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
os.write(3, b"ready")
os.close(3)
def deleted(name):
	file = open(os.environ["DIR"] + "/" + name, "w")
	os.remove(file.name)
	return file
signal.sigwait({signal.SIGHUP})
if os.fork() == 0:
	brief = deleted("brief")
	while True:
		signal.pause()
signal.sigwait({signal.SIGHUP})
lasting = deleted("lasting")
while True:
	signal.pause()
`, nil).Process.Pid
	m := start(t, h, parent, migrate.Options{})
	if err := errors.Join(m.tree.enclose(t.Context()), m.tree.track(t.Context())); err != nil {
		t.Fatal(err)
	}
	awaitDeleted := func(pid int) {
		for open := false; !open; {
			links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
			open = slices.ContainsFunc(links, func(link string) bool {
				name, err := os.Readlink(link)
				return err == nil && strings.HasSuffix(name, " (deleted)")
			})
		}
	}
	look := func(n uint32) []image.Object {
		t.Helper()
		s, err := m.surveyRunning(t.Context(), n)
		if err != nil {
			t.Fatal(err)
		}
		return s.Layout.Objects
	}
	fork(t, parent)
	child := onlyChild(t, parent)
	awaitDeleted(child)
	if all := look(0); len(all) > 0 {
		t.Errorf("before it is tracked: %+v", all)
	}
	if err := errors.Join(unix.Kill(child, unix.SIGKILL), m.processes[1].AwaitExit(t.Context()), unix.Kill(parent, unix.SIGHUP)); err != nil {
		t.Fatal(err)
	}
	awaitDeleted(parent)
	if all := look(1); len(all) != 2 || all[0].Kind != image.ObjectMemfd || all[1].Kind != image.ObjectDeletedFile {
		t.Errorf("when it has ended: %+v", all)
	}
}

// Processes that were frozen and not stopped go on without seeing their system calls interrupted.
func TestFrozenGoOn(t *testing.T) {
	for _, kind := range []string{"idle", "brood"} {
		t.Run(kind, func(t *testing.T) {
			h := newHost(t)
			v := startVictim(t, kind)
			m := start(t, h, v.pid, migrate.Options{})
			if err := m.tree.enclose(t.Context()); err != nil {
				t.Fatal(err)
			}
			for range 20 {
				if err := errors.Join(m.tree.freezeTree(t.Context()), m.tree.release()); err != nil {
					t.Fatal(err)
				}
			}
			v.finish()
		})
	}
}
