package target_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// TestMoveTree moves a process with children and theirs, who have something in common of each kind. They check
// that after the move.
func TestMoveTree(t *testing.T) { moveTree(t, treeProgram, true, false) }

// TestMoveBriefChildren moves a process whose memory is written by children that nobody meets.
func TestMoveBriefChildren(t *testing.T) { moveTree(t, briefProgram, true, false) }

// TestMoveLeaderless moves a process that goes on writing its memory without its first thread.
func TestMoveLeaderless(t *testing.T) {
	if !procfs.OpensThreads() && !testenv.KernelAtLeast(t, 6, 9) {
		t.Skip("refused before Linux 6.9 (TestLeaderless of the source)")
	}
	moveTree(t, `
import ctypes, os, sys, threading
def go_on(dir):
    while os.path.exists("/proc/self/root"): pass
    pages, n = bytearray(1000 * 4096), 0
    open(dir + "/ready", "w").close()
    while not os.path.exists(dir + "/check"):
        n += 1
        for at in range(0, len(pages), 4096): pages[at] = (pages[at] + 1) % 256
    with open(dir + "/result.new", "w") as f:
        f.write("ok" if set(pages[::4096]) == {n % 256} and not os.path.exists("/proc/self/root") else "wrong")
    os.rename(dir + "/result.new", dir + "/result")
    os._exit(0)
threading.Thread(target=go_on, args=sys.argv[1:]).start()
ctypes.CDLL(None).syscall(60, 0) # exit(2)
`, true, false)
}

// moveTree moves a program and rehearses that, in the order of rehearsals.
func moveTree(t *testing.T, program string, rehearsals ...bool) {
	t.Helper()
	python := needPython(t)
	host := newSource(t)
	dir := t.TempDir()
	script := filepath.Join(dir, "tree.py")
	if err := os.WriteFile(script, []byte(program), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = exec.Command("pkill", "-KILL", "-f", script).Run() }) // all of the tree, if it has not come to its end
	pid := startProgram(t, filepath.Join(dir, "log"), python, script, dir)
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		found, _ := exec.Command("pgrep", "-f", script).Output()
		for of := range strings.FieldsSeq(string(found)) {
			t.Logf("process %s:\n%s", of, threadsOf(of))
		}
	})
	exists := func(name string) func() bool {
		return func() bool {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		}
	}
	await(t, exists("ready"))
	for _, rehearse := range rehearsals {
		move(t, host, pid, migrate.Options{Verify: true, Rehearse: rehearse, AllowDegraded: true}.WithDefaults())
	}
	if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, exists("result"))
	if said, err := os.ReadFile(filepath.Join(dir, "result")); err != nil || string(said) != "ok" {
		t.Errorf("the tree says: %s, %v", said, err)
	}
}

// A process that executes a program when its shell was made already finds the time (vDSO) where that has it.
func TestMoveExecuted(t *testing.T) {
	python := needPython(t)
	host := newSource(t)
	dir := t.TempDir()
	pid := startProgram(t, filepath.Join(dir, "log"), python, "-c", `
import os, sys, time
dir, found = sys.argv[1], "0"
def await_(name):
    while not os.path.exists(dir + "/" + name):
        time.sleep(0.01)
if len(sys.argv) == 2:
    open(dir + "/first", "w").close()
    await_("execute")
    os.execv(sys.executable, [sys.executable, "-c", open("/proc/self/cmdline").read().split("\0")[2], dir, "again"])
open(dir + "/second", "w").close()
await_("check")
open(dir + "/result", "w").close()
`, dir)
	exists := func(name string) func() bool {
		return func() bool {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		}
	}
	options := migrate.Options{Verify: true, AllowDegraded: true}.WithDefaults()
	await(t, exists("first"))
	d := newDestination(t)
	d.reserve(inventoryOf(t, host, pid, options), options)
	if err := os.WriteFile(filepath.Join(dir, "execute"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, exists("second"))
	d.take(host, pid, options, func() {})
	if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, exists("result"))
}

const briefProgram = `
import mmap, os, sys

dir = sys.argv[1]
pages = 64
shared, known = mmap.mmap(-1, pages * 4096), {}
n = 0
while not os.path.exists(dir + "/check"):
    n += 1
    pid = os.fork()
    if pid == 0:
        shared[n % pages * 4096] = n // pages % 256
        os._exit(0)
    os.waitpid(pid, 0)
    known[n % pages] = n // pages % 256
    if n == pages // 2:
        open(dir + "/ready", "w").close()
wrong = [p for p in known if shared[p * 4096] != known[p]]
with open(dir + "/result.new", "w") as f:
    f.write("%d pages of %d are wrong: %s" % (len(wrong), pages, wrong) if wrong else "ok")
os.rename(dir + "/result.new", dir + "/result")
`

const treeProgram = `
import ctypes, fcntl, mmap, os, select, signal, socket, struct, sys, time, traceback

dir = sys.argv[1]
told = []  # by SIGCHLD
signal.signal(signal.SIGCHLD, lambda *_: told.append(1))

shared = mmap.mmap(-1, 1 << 20)
log = open(dir + "/shared", "w+b", buffering=0)
log.truncate(100)
down_r, down_w = os.pipe()
ours, theirs = socket.socketpair()
event = os.eventfd(0, os.EFD_NONBLOCK)
polled = select.epoll()
polled.register(ours, select.EPOLLIN, )
os.write(down_w, b"waits in the pipe ")
theirs.send(b"waits in the socket ")

def child(body):
    pid = os.fork()
    if pid == 0:
        try:
            code = body()
        except BaseException:
            traceback.print_exc()
            code = 99
        os._exit(code or 0)
    return pid

def worker():
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setpgid(0, 0)
    fcntl.lockf(log, fcntl.LOCK_EX, 10, 0)  # a lock of this process
    os.dup2(log.fileno(), 77)
    grandchild = child(lambda: signal.pause())
    shared[0:4] = struct.pack("i", grandchild)
    ours.close()
    own = socket.socketpair()
    while True:
        order = os.read(down_r, 100)
        if order.endswith(b"end"):
            break
    os.write(77, b"child ")
    shared[100:105] = b"child"
    os.eventfd_write(event, 5)
    theirs.send(b"from the child")
    os.kill(grandchild, signal.SIGTERM)
    _, status = os.waitpid(grandchild, 0)
    for end, maker in (own[0], os.getpid()), (theirs, os.getppid()):
        peer, _, _ = struct.unpack("3i", end.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        assert peer == maker, (peer, maker)
    return 10 + os.WTERMSIG(status)

def apart():
    os.setsid()
    child(lambda: signal.pause())
    signal.pause()

first = child(worker)
second = child(apart)
exited = child(lambda: 7)
killed = child(lambda: signal.pause())
os.kill(killed, signal.SIGUSR1)
grandchild = lambda: struct.unpack("i", shared[0:4])[0]
for pid in exited, killed:
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
while not grandchild() or os.getsid(second) != second or not os.path.exists("/proc/%d/task/%d/children" % (second, second)) or not open("/proc/%d/task/%d/children" % (second, second)).read():
    time.sleep(0.01)
time.sleep(0.05)

def family():
    def kin(pid):
        try:
            return pid, os.getpgid(pid), os.getsid(pid)
        except OSError as e:
            return pid, str(e)
    return [kin(p) for p in (os.getpid(), first, second, exited, killed, grandchild())]

before, signals = family(), len(told)
open(dir + "/ready", "w").close()
while not os.path.exists(dir + "/check"):
    time.sleep(0.01)

problems = []
def same(what, got, wanted):
    if got != wanted:
        problems.append("%s: %r instead of %r" % (what, got, wanted))

try:
    same("parent", os.getppid(), 1)
    same("groups and sessions", family(), before)
    same("signals of children", len(told), signals)
    same("status of who exited", os.waitstatus_to_exitcode(os.waitpid(exited, 0)[1]), 7)
    same("status of who was killed", os.waitstatus_to_exitcode(os.waitpid(killed, 0)[1]), -signal.SIGUSR1)
    try:
        fcntl.lockf(log, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 0)
        problems.append("the child's lock is gone")
    except OSError:
        pass
    os.write(down_w, b"end")
    same("status of the child", os.waitstatus_to_exitcode(os.waitpid(first, 0)[1]), 10 + signal.SIGTERM)
    same("signals of children in the end", len(told), signals + 1)
    same("shared memory", shared[100:105], b"child")
    same("event counter", os.eventfd_read(event), 5)
    same("who is ready", [fd for fd, _ in polled.poll(1)], [ours.fileno()])
    same("socket", ours.recv(100), b"waits in the socket from the child")
    os.write(log.fileno(), b"parent")
    same("common position", os.pread(log.fileno(), 100, 0)[:12], b"child parent")
    os.killpg(second, signal.SIGTERM)
    same("end of a group", os.waitstatus_to_exitcode(os.waitpid(second, 0)[1]), -signal.SIGTERM)
except BaseException:
    problems.append(traceback.format_exc())
with open(dir + "/result.new", "w") as f:
    f.write("\n".join(problems) or "ok")
os.rename(dir + "/result.new", dir + "/result")
`

// TestMoveKin moves a process with relatives of unusual kinds: orphans, and children that have ended and are still
// somebody to others.
func TestMoveKin(t *testing.T) { moveTree(t, kinProgram, false) }

// TestMoveJobs moves a shell in a terminal, with its jobs, and who has the terminal's other end.
func TestMoveJobs(t *testing.T) {
	testenv.Tool(t, "bash")
	moveTree(t, jobsProgram, true, false) // the terminal's number is in use here
}

const jobsProgram = `
import fcntl, os, pty, signal, struct, sys, time, traceback

dir = sys.argv[1]
shell, master = pty.fork()
if shell == 0:
    for key in signal.SIGINT, signal.SIGTSTP:  # ignored if a script runs the tests in the background
        signal.signal(key, signal.SIG_DFL)
    os.execvp("bash", ["bash", "--noprofile", "--norc", "-i"])
said = b""

def expect(text):
    global said
    while text not in said:
        said += os.read(master, 1000)
    said = said.partition(text)[2]

def enter(line, answer=None):
    os.write(master, line.encode() + b"\n")
    if answer:
        expect(answer.encode())

def press(key):
    os.write(master, key)
    while os.tcgetpgrp(master) != shell:
        time.sleep(0.001)

enter("stty -echo; echo $((40 + 2))", "42")
enter("sleep 1000 &")
enter("sh -c 'echo runs $((6 * 7)); exec sleep 2000'", "runs 42")
press(b"\x1a")  # ^Z
enter("sh -c 'echo runs $((7 * 7)); exec sleep 3000'", "runs 49")
ends = [fcntl.ioctl(master, 0x5441, os.O_RDWR | os.O_NOCTTY | flag) for flag in (0, os.O_CLOEXEC)]  # TIOCGPTPEER
os.set_inheritable(ends[1], True)
open(dir + "/ready", "w").close()
while not os.path.exists(dir + "/check"):
    time.sleep(0.001)
try:
    assert all(map(os.get_inheritable, ends)) and not fcntl.fcntl(ends[0], fcntl.F_GETFL) & os.O_CLOEXEC
    press(b"\x03")  # ^C
    enter("echo status $?", "status 130")
    enter("jobs", "Running")
    enter("kill %1; wait %1; echo status $?", "status 143")
    enter("fg %2")
    while os.tcgetpgrp(master) == shell:
        time.sleep(0.001)
    press(b"\x03")
    enter("echo status $?", "status 130")
    enter("tty", "/dev/pts/%d" % struct.unpack("i", fcntl.ioctl(master, 0x80045430, bytes(4))))  # TIOCGPTN
    enter("exec true")
    result = "ok" if os.waitpid(shell, 0)[1] == 0 else "the shell has failed"
except BaseException:
    result = traceback.format_exc() + repr(said)
with open(dir + "/result.new", "w") as f:
    f.write(result)
os.rename(dir + "/result.new", dir + "/result")
`

const kinProgram = `
import ctypes, fcntl, os, signal, socket, struct, sys, time, traceback

dir = sys.argv[1]
SO_PASSCRED, SCM_CREDENTIALS, F_SETSIG = 16, 2, 10
USER = 1234

def child(body):
    pid = os.fork()
    if pid == 0:
        try:
            code = body()
        except BaseException:
            traceback.print_exc()
            code = 99
        os._exit(code or 0)
    return pid

def await_true(condition):
    while not condition():
        time.sleep(0.001)

def moving(pid):
    return "pagurus-test-%d" % root in open("/proc/%d/cgroup" % pid).read()

def ids(pid):
    with open("/proc/%d/stat" % pid) as f:
        fields = f.read().rpartition(")")[2].split()
    return int(fields[1]), int(fields[2]), int(fields[3])  # parent, group, session

def peer(s):
    return struct.unpack("3i", s.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # which nohup has ignored
root = os.getpid()
known = {}  # by name: a process

# Those that have ended.
ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
ours.setsockopt(socket.SOL_SOCKET, SO_PASSCRED, 1)

def trapped():
    theirs.send(b"last words")
    os.setresuid(USER, USER, USER)
    os.kill(os.getpid(), signal.SIGTRAP)
    signal.pause()

known["leader of a session"] = child(lambda: os.setsid() and 0 or 3)
known["trapped"] = child(trapped)
known["leader of a group"] = child(lambda: os.setpgid(0, 0) or signal.pause())
gone = child(lambda: os.setpgid(0, 0) or signal.pause())
for name, leader in ("in the group of who has ended", known["leader of a group"]), ("in the group of who is forgotten", gone):
    await_true(lambda: os.getpgid(leader) == leader)
    known[name] = child(signal.pause)
    os.setpgid(known[name], leader)
    os.kill(leader, signal.SIGHUP)
os.waitpid(gone, 0)
for name in "leader of a session", "trapped", "leader of a group":
    os.waitid(os.P_PID, known[name], os.WEXITED | os.WNOWAIT)
watched = os.pidfd_open(known["trapped"])

# Connections.
listener = socket.socket(socket.AF_UNIX)
listener.bind(dir + "/socket")
listener.listen()

def client():
    s = socket.socket(socket.AF_UNIX)
    s.connect(dir + "/socket")
    s.recv(1)
    return 10 if peer(s) == (os.getppid(), 0, 0) else 11

known["client"] = child(client)
served, _ = listener.accept()

def brief():
    os.chdir(dir)
    os.setresuid(USER, USER, USER)
    s = socket.socket(socket.AF_UNIX)
    s.connect("socket")
    s.send(b"and gone")
os.chmod(dir + "/socket", 0o777)
known["brief client"] = child(brief)
left, _ = listener.accept()
os.waitid(os.P_PID, known["brief client"], os.WEXITED | os.WNOWAIT)

# One without privileges, and with another root.
def confined():
    os.chroot(dir)
    os.setresuid(USER, USER, USER)
    os.close(confining[1])
    signal.sigwait([signal.SIGTERM])
    return 12 if os.path.exists("/tree.py") else 13
confining = os.pipe()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
known["confined"] = child(confined)
os.close(confining[1])
os.read(confining[0], 1)

# Orphans, as soon as the tree is about to move.
between = []

def orphan(name, prepare):
    r, w = os.pipe()
    def parent():
        prepare()
        orphan = child(signal.pause)
        os.write(w, b"%d" % orphan)
        await_true(lambda: moving(orphan))
    between.append(child(parent))
    known[name] = int(os.read(r, 10))
    os.close(r)
    os.close(w)

orphan("orphan", lambda: None)
orphan("daemon", os.setsid)

# A signal that tells a descriptor.
tells, told = socket.socketpair()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
fcntl.fcntl(tells, fcntl.F_SETOWN, os.getpid())
fcntl.fcntl(tells, F_SETSIG, signal.SIGRTMIN)
fcntl.fcntl(tells, fcntl.F_SETFL, os.O_ASYNC)

before = {name: ids(pid)[1:] for name, pid in known.items()}
open(dir + "/ready", "w").close()
problems = []
orphaned = 0
while not os.path.exists(dir + "/check"):
    if between and moving(root):
        orphaned += 1
        os.waitpid(between.pop(), 0)
    time.sleep(0.001)

def same(what, got, wanted):
    if got != wanted:
        problems.append("%s: %r instead of %r" % (what, got, wanted))

def status(name):
    return os.waitstatus_to_exitcode(os.waitpid(known[name], 0)[1])

try:
    same("orphans", orphaned, 2)
    for name, pid in known.items():
        same("group and session of " + name, ids(pid)[1:], before[name])
        same("parent of " + name, ids(pid)[0] == os.getpid(), name not in ("orphan", "daemon"))
    uids = [line.split()[1:] for line in open("/proc/%d/status" % known["trapped"]) if line.startswith("Uid")]
    same("user of who has ended", uids, [[str(USER)] * 4])
    data, control, _, _ = ours.recvmsg(100, 100)
    same("message", data, b"last words")
    same("its sender", [struct.unpack("3i", c[2]) for c in control], [(known["trapped"], 0, 0)])
    same("end by a pidfd", os.waitid(os.P_PIDFD, watched, os.WEXITED | os.WNOWAIT).si_status, signal.SIGTRAP)
    same("peer", peer(served), (known["client"], 0, 0))
    same("peer that has ended", peer(left), (known["brief client"], USER, 0))
    same("what it has sent", left.recv(100), b"and gone")
    served.send(b"x")
    same("what the client sees", status("client"), 10)
    os.killpg(os.getpgid(known["leader of a session"]), signal.SIGKILL)
    same("status of a leader", status("leader of a session"), 3)
    same("status of who was trapped", status("trapped"), -signal.SIGTRAP)
    os.kill(known["confined"], signal.SIGTERM)
    same("root", status("confined"), 12)
    os.killpg(before["in the group of who is forgotten"][0], signal.SIGUSR1)
    same("end of a group", status("in the group of who is forgotten"), -signal.SIGUSR1)
    told.send(b"x")
    info = ctypes.create_string_buffer(128)
    libc = ctypes.CDLL(None)
    libc.sigwaitinfo(struct.pack("Q", 1 << (signal.SIGRTMIN - 1)) + bytes(120), info)
    same("descriptor of a signal", struct.unpack_from("i", info, 24)[0], tells.fileno())
except BaseException:
    problems.append(traceback.format_exc())
for name in "orphan", "daemon", "in the group of who has ended":
    os.kill(known[name], signal.SIGKILL)
with open(dir + "/result.new", "w") as f:
    f.write("\n".join(problems) or "ok")
os.rename(dir + "/result.new", dir + "/result")
`

// TestMoveLeader moves the leader of a session who executes one program after the other while somebody is in the session
// who is not below it any more.
func TestMoveLeader(t *testing.T) { moveTree(t, leaderProgram, false) }

const leaderProgram = `
import os, signal, sys, time

dir = sys.argv[1]
root = os.getpid()
memory = os.urandom(64 << 20)
script = dir + "/again.sh"
with open(script, "w") as f:
    f.write('sleep 0.005; [ -e "$1/check" ] && exec sleep 1000; exec sh "$0" "$1"')

def moving():
    return "pagurus-test-%d" % root in open("/proc/self/cgroup").read()

r, w = os.pipe()
leader = os.fork()
if leader == 0:
    os.setsid()
    between = os.fork()
    if between == 0:
        orphan = os.fork()
        if orphan == 0:
            signal.pause()
        os.write(w, b"%d" % orphan)
        while not moving():
            time.sleep(0.001)
        os._exit(0)
    os.waitpid(between, 0)
    os.execvp("sh", ["sh", script, dir])
orphan = int(os.read(r, 10))
open(dir + "/ready", "w").close()
while not os.path.exists(dir + "/check"):
    time.sleep(0.001)
sessions = os.getsid(leader), os.getsid(orphan)
with open(dir + "/result.new", "w") as f:
    f.write("ok" if sessions == (leader, leader) else "%d is in sessions %r" % (leader, sessions))
os.rename(dir + "/result.new", dir + "/result")
os.kill(orphan, signal.SIGKILL)
os.kill(leader, signal.SIGKILL)
`

// The id of who has ended is needed, too, and that of who has led a group.
func TestCheckGone(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	mount, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	groups := filepath.Join(mount, fmt.Sprintf("pagurus-gone-%d", os.Getpid()))
	host, err := target.New(t.Context(), groups, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { removeGroups(t, groups) })
	const free = 1<<22 - 1
	inventory := &image.Image{Processes: []image.Process{{
		PID: free, SID: free, PGID: os.Getppid(), Threads: []image.Thread{{TID: free}},
		Ended: []image.Ended{{PID: os.Getpid(), SID: free, PGID: free}},
	}}}
	blockers, _, err := host.Check(t.Context(), inventory, migrate.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, pid := range []int{os.Getpid(), os.Getppid()} {
		if !slices.ContainsFunc(blockers, func(f migrate.Finding) bool {
			return f.Code == migrate.CodePIDTaken && strings.Contains(f.String(), fmt.Sprintf("PID %d ", pid))
		}) {
			t.Errorf("nothing is said of %d: %v", pid, blockers)
		}
	}
}

// TestCheckComesHome: the id of a process that comes home is kept for it, and for nobody else.
func TestCheckComesHome(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	mount, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	groups := filepath.Join(mount, fmt.Sprintf("pagurus-home-%d", os.Getpid()))
	host, err := target.New(t.Context(), groups, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { removeGroups(t, groups) })
	for name, tt := range map[string]struct {
		life    *image.Relay
		options migrate.Options
		taken   bool
	}{
		"comes home":         {&image.Relay{}, migrate.Options{}, false},
		"only to try":        {&image.Relay{}, migrate.Options{Rehearse: true}, true},
		"is another process": {nil, migrate.Options{}, true},
	} {
		inventory := &image.Image{Life: tt.life, Processes: []image.Process{{PID: os.Getpid(), PGID: os.Getpid(), SID: os.Getpid(), Threads: []image.Thread{{TID: os.Getpid()}}}}}
		blockers, warnings, err := host.Check(t.Context(), inventory, tt.options)
		if err != nil {
			t.Fatal(err)
		}
		taken := slices.ContainsFunc(blockers, func(f migrate.Finding) bool { return f.Code == migrate.CodePIDTaken })
		warned := slices.ContainsFunc(warnings, func(f migrate.Finding) bool { return strings.Contains(f.Detail, "back replaces its proxy process") })
		if taken != tt.taken || warned == taken {
			t.Errorf("%s: %v, %v", name, blockers, warnings)
		}
	}
}
