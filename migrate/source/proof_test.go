package source

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/cpu"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// scriptedProgram runs the Python statements that it reads, and replies with the variable "reply". Unlike a Go
// program, it makes no unlisted system call of its own. It has a second thread, and blocks SIGUSR2 and SIGRTMAX.
const scriptedProgram = `
import _signal as signal, _socket as socket, _thread, ctypes, os, struct
os.closerange(3, 4096)
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
kept, pid, HOUR, CWD, PAGE = [], os.getpid(), 3600, -100, 4096

def raw(*args):
    result = libc.syscall(*[ctypes.c_long(a) if isinstance(a, int) else a for a in args + (0,) * (7 - len(args))])
    return -ctypes.get_errno() if result == -1 else result
def must(*args):
    result = raw(*args)
    assert result >= 0, os.strerror(-result)
    return result
def buf(init=512):
    kept.append(ctypes.create_string_buffer(init))
    return ctypes.addressof(kept[-1])
def pack(*args): return buf(struct.pack(*args))
def sigset(*signals): return pack("Q", sum(1 << s - 1 for s in signals))
def seconds(*all): return pack("qq" * len(all), *[n for s in all for n in (s, 0)])
def iov(): return pack("PN", buf(), 4)
def message(): return pack("PIPNPNi4xI4x", 0, 0, iov(), 1, 0, 0, 0, 0)
def mapped(pages=4): return must(9, 0, pages * PAGE, 3, 0x22, -1)
def put(path, text):
    fd = os.open(path, os.O_WRONLY)
    call(fd, text, len(text))
    os.close(fd)
def current(tid):
    fd = os.open("/proc/self/task/%d/syscall" % tid, os.O_RDONLY)
    text = os.read(fd, 256)
    os.close(fd)
    return text.split()[0]

# call makes the call under test, which must succeed or fail with the given error.
def call(*args, error=0):
    result = raw(scope["NR"], *args)
    made.add(scope["NR"])
    assert result == -error if error else result >= 0, result
    return result

# block leaves the second thread waiting in the call under test.
def block(*args):
    number = scope["NR"]
    in_thread(lambda: raw(number, *args))
    while current(tid) != b"%d" % number: libc.usleep(100)
    made.add(number)
def in_thread(f):
    jobs.append(f)
    os.write(wake[1], b"x")
    while jobs: libc.usleep(100)
def work():
    global tid
    tid = _thread.get_native_id()
    while os.read(wake[0], 1): jobs.pop()()

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2, signal.SIGRTMAX})
jobs, wake, made, scopes = [], os.pipe(), set(), {}
_thread.start_new_thread(work, ())
in_thread(lambda: None)
while statements := os.read(0, 4096):
    name, statements = statements.split(b" ", 1)
    scope = scopes.setdefault(name, dict(globals()))
    try:
        exec(statements, scope)
        os.write(1, b"%d\n" % scope.pop("reply", 0))
    except Exception as e:
        os.write(1, b"%a\n" % e)
`

// A scripted is a process that runs scriptedProgram, and its migration.
type scripted struct {
	t        *testing.T
	pid, tid int // tid is the second thread
	dir      string
	scope    int // selects a set of Python variables
	in       io.Writer
	out      *bufio.Reader
	m        *Migration
}

// newProvingHost returns a host that has the fast path.
func newProvingHost(t *testing.T) *Host {
	t.Helper()
	h := newHost(t)
	if h.snapshots == nil || h.calls == nil {
		testenv.Unsupported(t, errors.Join(errors.New("this host has no fast path"), h.Slow))
	}
	return h
}

// startScripted starts a session leader in an empty directory.
func startScripted(t *testing.T) *scripted {
	t.Helper()
	s := &scripted{t: t, dir: t.TempDir()}
	cmd := exec.Command(testenv.Tool(t, "python3"), "-IS", "-c", scriptedProgram)
	cmd.Dir, cmd.SysProcAttr = s.dir, &syscall.SysProcAttr{Setsid: true}
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	s.pid, s.in, s.out = cmd.Process.Pid, in, bufio.NewReader(out)
	s.tid = s.value("tid")
	return s
}

// run runs Python statements.
func (s *scripted) run(statements string) int {
	s.t.Helper()
	_, err := fmt.Fprintln(s.in, s.scope, statements)
	s.must(err)
	line, err := s.out.ReadString('\n')
	s.must(err)
	reply, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil {
		s.t.Fatalf("%s: %s", statements, line)
	}
	return reply
}

// value evaluates a Python expression.
func (s *scripted) value(expression string) int {
	s.t.Helper()
	return s.run("reply = " + expression)
}

func (s *scripted) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *scripted) await(what string, holds func() bool) {
	s.t.Helper()
	for began := time.Now(); !holds(); <-time.After(200 * time.Microsecond) {
		if time.Since(began) > testenv.Timeout {
			s.t.Fatal("timed out waiting for", what)
		}
	}
}

// awaitIdle waits until no thread of the tree can run, so that two dumps see the same registers.
func (s *scripted) awaitIdle() {
	s.t.Helper()
	s.await("idle threads", func() bool {
		members, err := s.m.tree.group.Processes()
		s.must(err)
		for _, pid := range members {
			p := procfs.Process{PID: pid}
			tids, _ := p.ProgramThreads()                   // a test may have killed it
			for _, tid := range slices.Concat(tids, tids) { // twice, because one thread can wake another
				if call, _ := p.Read(fmt.Sprintf("task/%d/syscall", tid)); strings.HasPrefix(string(call), "running") {
					return false
				}
			}
		}
		return true
	})
}

// takeBaseline starts a migration and leaves it just before the freeze, with every process proven.
func (s *scripted) takeBaseline(h *Host) {
	s.t.Helper()
	options := migrate.Options{Stdio: migrate.StdioDetach, AllowDegraded: true} // the host may have stale IPC objects
	ctx, m := s.t.Context(), start(s.t, h, s.pid, options)
	s.m = m
	s.must(m.tree.enclose(ctx))
	for round := range uint32(2) { // children join after their session leader
		s.awaitIdle()
		_, err := m.look(ctx, round)
		s.must(errors.Join(err, m.tree.track(ctx)))
	}
	s.must(task.NoteIDs(ctx, m.dump, m.pids()))
	s.must(mm.RefreshSpaces(m.dump, m.pids()))
	for _, pid := range m.pids() {
		if _, miss := m.dump.Witness.Prove(pid, m.dump.Witness.Observe(pid)); miss != "" {
			s.t.Fatalf("right after its baseline, process %d %s; blockers: %v", pid, miss, m.dump.Blockers)
		}
	}
}

// dump takes an image as the freeze does, and lets the tree continue.
func (s *scripted) dump() (taken *image.Image, err error) {
	s.t.Helper()
	s.awaitIdle()
	tree := &s.m.tree
	s.m.dump.NoteLinks(s.m.pids())
	tree.prepareThaw()
	err = tree.standingBy(s.t.Context(), tree.stopForDump, func() (err error) {
		taken, err = tree.readImage(s.t.Context())
		return err
	})
	return taken, errors.Join(err, s.m.blocked())
}

// A dumped is the result of the fast path. Process is the last one of the tree.
type dumped struct {
	*image.Process
	image       *image.Image
	main, other *image.Thread
	provenCount int
}

// compareDumps dumps the tree with the baselines and then without, and fails the test unless the images are equal.
func (s *scripted) compareDumps() dumped {
	s.t.Helper()
	fast, err := s.dump()
	s.must(err)
	d := dumped{Process: &fast.Processes[len(fast.Processes)-1], image: fast, provenCount: s.m.tree.provenCount}
	d.main, d.other = &d.Threads[0], &d.Threads[len(d.Threads)-1]

	witness := s.m.dump.Witness
	s.m.dump.Witness = nil
	defer func() { s.m.dump.Witness = witness }()
	full, err := s.dump()
	s.must(err)
	if s.m.tree.provenCount != 0 {
		s.t.Fatal("the full dump has used a baseline")
	}
	if diff := cmp.Diff(full, fast, sameImage); diff != "" {
		s.t.Errorf("-full +fast:\n%s", diff)
	}
	return d
}

// sameImage allows for the time between two dumps. The tests' timers run for an hour.
var sameImage = cmp.Options{
	cmp.FilterValues(reflect.DeepEqual, cmp.Ignore()), // much faster than cmp
	cmpopts.EquateEmpty(),
	cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}, netip.Prefix{}),
	cmpopts.IgnoreUnexported(image.Descriptor{}),
	cmpopts.IgnoreFields(image.Image{}, "Clocks"),
	cmpopts.IgnoreFields(image.Memory{}, "Resident"), // an estimate
	cmp.FilterPath(isField("XState"), cmp.Comparer(cpu.SameRegisters)),
	cmp.FilterPath(isField("Remaining", "Value"), cmp.Comparer(func(a, b int64) bool {
		return (a > 0) == (b > 0) && time.Duration(a-b).Abs() < testenv.Timeout
	})),
}

func isField(names ...string) func(cmp.Path) bool {
	return func(p cmp.Path) bool {
		field, ok := p.Last().(cmp.StructField)
		return ok && slices.Contains(names, field.Name())
	}
}

// file returns the open file of the descriptor that a Python expression gives, or an empty one.
func (s *scripted) file(d dumped, expression string) *image.File {
	fd := s.value(expression)
	if at := slices.IndexFunc(d.Descriptors, func(e image.Descriptor) bool { return e.FD == fd }); at >= 0 {
		return &d.image.Files[d.Descriptors[at].File]
	}
	return &image.File{}
}

// mapping returns the mapping at the address that a Python expression gives, or an empty one.
func (s *scripted) mapping(d dumped, expression string) image.Mapping {
	address := uint64(s.value(expression))
	if at := slices.IndexFunc(d.Memory.Mappings, func(m image.Mapping) bool { return m.Start <= address && address < m.End }); at >= 0 {
		return d.Memory.Mappings[at]
	}
	return image.Mapping{}
}

// hasSignal reports whether a queue of struct siginfo holds a signal.
func hasSignal(queue [][]byte, signal syscall.Signal) bool {
	return slices.ContainsFunc(queue, func(info []byte) bool { return binary.NativeEndian.Uint32(info) == uint32(signal) })
}

func signalBit(signal syscall.Signal) uint64 { return 1 << (signal - 1) }

// writeProc writes to a file in /proc/PID.
func (s *scripted) writeProc(pid int, name, text string) {
	s.t.Helper()
	s.must(os.WriteFile(procfs.Process{PID: pid}.Path(name), []byte(text), 0))
}

// Verify accepts a proven process, and reports a baseline that differs from the process.
func TestVerifyChecksBaseline(t *testing.T) {
	h := newProvingHost(t)
	for name, spoil := range map[string]func(*image.Process){
		"intact":  nil,
		"process": func(p *image.Process) { p.OOMScoreAdj++ },
		"thread":  func(p *image.Process) { p.Threads[1].TimerSlack++ },
		"memory":  func(p *image.Process) { p.Memory.Marks.ArgEnd++ },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startScripted(t)
			s.takeBaseline(h)
			s.run(`must(37, HOUR); os.kill(pid, 12); NR = 35; block(seconds(HOUR))`) // alarm, nanosleep
			var want error
			if w := s.m.dump.Witness; spoil != nil {
				baseline, _ := w.Prove(s.pid, w.Observe(s.pid))
				spoil(baseline.Process)
				want = kind.ErrInexact
			}
			s.m.dump.Verify = true
			if _, err := s.dump(); !errors.Is(err, want) || s.m.tree.provenCount != 1 {
				t.Errorf("the dump of %d proven processes returns %v, want %v", s.m.tree.provenCount, err, want)
			}
		})
	}
}

// An SQPOLL thread runs requests without any system call, so the counts say nothing about its process.
func TestRingVoidsMarks(t *testing.T) {
	h, s := newProvingHost(t), startScripted(t)
	s.takeBaseline(h)
	if !s.m.tree.countLives().Marked {
		t.Fatal("the marks do not count even without a ring")
	}
	if result := s.value(`raw(425, 4, pack("8xI108x", 2))`); result < 0 { // io_uring_setup with IORING_SETUP_SQPOLL
		testenv.Unsupported(t, fmt.Errorf("io_uring_setup: %w", syscall.Errno(-result)))
	}
	s.must(mm.RefreshSpaces(s.m.dump, s.m.pids())) // as before each freeze
	if s.m.tree.countLives().Marked {
		t.Error("the marks still count")
	}
}

func TestMissIsNamed(t *testing.T) {
	h := newProvingHost(t)
	for do, cause := range map[string]string{
		`must(123, 7); must(157, 38, 1)`:    "called setfsgid",
		`must(135, 0)`:                      "called system call 135",
		`must(38, 1, seconds(60, HOUR))`:    "has an interval timer on a CPU clock",
		`signal.signal(10, signal.SIG_IGN)`: "has a changed limit, signal action or other setting",
	} {
		t.Run(cause, func(t *testing.T) {
			s := startScripted(t)
			s.takeBaseline(h)
			s.run(do)
			if _, err := s.dump(); err != nil || !slices.Equal(s.m.tree.misses, []migrate.FastPathMiss{{PID: s.pid, Cause: cause}}) {
				t.Errorf("after %s: %v, %v; want %q", do, s.m.tree.misses, err, cause)
			}
		})
	}
}

// Only a record lock that the destination competes for puts a proven tree under ptrace. A retry gets every lock back.
func TestLocksAndPtrace(t *testing.T) {
	h := newProvingHost(t)
	const region = `pack("hhqqi4x", 1, 0, 0, 9, 0)`
	for name, c := range map[string]struct {
		lock             string
		released, traced bool
	}{
		"flock":            {`must(73, f, 2)`, true, false},
		"OFD":              {`must(72, f, 37, ` + region + `)`, true, false},
		"record":           {`must(72, f, 6, ` + region + `)`, true, true},
		"record in a copy": {`os.unlink("file"); must(72, f, 6, ` + region + `)`, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := startScripted(t)
			info := fmt.Sprint("fdinfo/", s.run(`reply = f = os.open("file", os.O_RDWR | os.O_CREAT); `+c.lock))
			locked := func() bool {
				text, err := procfs.Process{PID: s.pid}.Read(info)
				s.must(err)
				return strings.Contains(string(text), "lock:")
			}
			s.takeBaseline(h)
			s.awaitIdle()
			s.must(s.m.tree.stopForDump(t.Context()))
			s.must((&freeze{Migration: s.m}).takeImage(t.Context()))
			s.must(s.m.tree.releaseLocks(t.Context()))
			if traced := s.m.processes[0].Stopped != nil; traced != c.traced || locked() == c.released {
				t.Errorf("traced: %v, locked: %v", traced, locked())
			}
			if s.must(s.m.unfreeze(t.Context())); !locked() || s.value("7") != 7 {
				t.Error("the process does not run with its lock")
			}
		})
	}
}
