package source

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// holder is what every program of TestBlockers begins and ends with: it says
// that it is ready on descriptor 3, closes that, and exits with 42 when it is told to.
const holder = `
import ctypes, fcntl, mmap, os, signal, socket, struct
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = libc.shmat.restype = ctypes.c_void_p
def must(result):
    assert result != -1, os.strerror(ctypes.get_errno())
    return result
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
os.closerange(5, 4096) # what whoever runs the tests has left open
%s
os.write(3, b"ready")
os.close(3)
signal.sigwait({signal.SIGUSR1})
os._exit(42)
`

// atEnd has a program do something when it is told to exit.
func atEnd(do string) string {
	return fmt.Sprintf(`exit = os._exit; os._exit = lambda code: (%s, exit(code))`, do)
}

// outsidePipe gives a program the writing end of a pipe, as descriptor 4.
// Another process has the other end: what the agent holds does not count.
func outsidePipe(t *testing.T, c *exec.Cmd) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	reader := exec.Command("cat")
	reader.Stdin = r
	err = reader.Start()
	r.Close()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		w.Close()
		_ = reader.Process.Kill()
		_ = reader.Wait()
	})
	c.ExtraFiles = append(c.ExtraFiles, w)
}

// outsideTerminal gives a program the slave of a terminal that is ours.
func outsideTerminal(t *testing.T, c *exec.Cmd) {
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close() })
	fd := int(master.Fd())
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err = errors.Join(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)); err != nil {
		t.Fatal(err)
	}
	slave, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { slave.Close() })
	c.ExtraFiles = append(c.ExtraFiles, slave)
}

// waitingListener tells a program of a unix socket where nobody accepts.
func waitingListener(t *testing.T, c *exec.Cmd) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "waits")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	c.Env = append(c.Environ(), "WAITS="+path)
}

// listening makes a TCP listener of ours.
func listening(t *testing.T, c *exec.Cmd) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	c.Env = append(c.Environ(), fmt.Sprintf("LISTENS=%d", l.Addr().(*net.TCPAddr).Port))
}

// listeningAbstract accepts connections of a unix socket with an abstract name.
func listeningAbstract(t *testing.T, c *exec.Cmd) {
	t.Helper()
	l, err := net.Listen("unix", "@pagurus-blockers-"+rand.Text())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			t.Cleanup(func() { _ = conn.Close() })
		}
	}()
	c.Env = append(c.Environ(), "LISTENS="+l.Addr().String())
}

// outsideSocket gives a program one end of a socket pair, as descriptor 4.
func outsideSocket(t *testing.T, c *exec.Cmd) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := os.NewFile(uintptr(fds[0]), "ours"), os.NewFile(uintptr(fds[1]), "theirs")
	t.Cleanup(func() { ours.Close(); theirs.Close() })
	c.ExtraFiles = append(c.ExtraFiles, theirs)
}

// outsideDebugged gives a program a process to trace.
func outsideDebugged(t *testing.T, c *exec.Cmd) {
	debugged := exec.Command("sleep", "1000")
	if err := debugged.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = debugged.Process.Kill()
		_ = debugged.Wait()
	})
	c.Env = append(c.Environ(), fmt.Sprint("DEBUGGED=", debugged.Process.Pid))
}

// ports skips a test where the kernel was built without I/O ports for programs.
// Of no ports at all it says that this is invalid.
func ports(t *testing.T, _ *exec.Cmd) {
	if _, _, errno := unix.Syscall(unix.SYS_IOPERM, 0, 0, 0); errors.Is(errno, unix.ENOSYS) {
		t.Skip("this kernel has no ioperm(2)")
	}
}

// opens skips a test where the kernel was built without such sockets.
func opens(family, kind, protocol int) func(*testing.T, *exec.Cmd) {
	return func(t *testing.T, _ *exec.Cmd) {
		t.Helper()
		fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
		if err != nil {
			t.Skipf("this kernel has no sockets of family %d, type %d, protocol %d: %v", family, kind, protocol, err)
		}
		unix.Close(fd)
	}
}

// withProgram makes a socket with a filter of eBPF that lets everything in: r0 = -1; exit.
func withProgram(socket string) string {
	return fmt.Sprintf(`s = %s; i = ctypes.create_string_buffer(struct.pack("BBhi" * 2, 0xb7, 0, 0, -1, 0x95, 0, 0, 0)); l = ctypes.create_string_buffer(b"GPL"); p = must(libc.syscall(321, 5, struct.pack("IIQQ", 1, 2, ctypes.addressof(i), ctypes.addressof(l)).ljust(48, b"\0"), 48)); s.setsockopt(socket.SOL_SOCKET, 50, p); os.close(p)`, socket)
}

// calls skips a test where the kernel was built without a system call.
func calls(nr uintptr) func(*testing.T, *exec.Cmd) {
	return func(t *testing.T, _ *exec.Cmd) {
		t.Helper()
		if _, _, errno := unix.Syscall(nr, ^uintptr(0), ^uintptr(0), ^uintptr(0)); errors.Is(errno, unix.ENOSYS) || errors.Is(errno, unix.EOPNOTSUPP) {
			t.Skipf("this kernel does not have system call %d", nr)
		}
	}
}

// device skips a test where there is none of that name. TestUnmovable (package lifecycle) knows what the others look like.
func device(path string) func(*testing.T, *exec.Cmd) {
	return func(t *testing.T, _ *exec.Cmd) {
		t.Helper()
		if _, err := os.Stat(path); err != nil {
			t.Skip(err)
		}
	}
}

// mountsAfter takes away what a program has mounted at "m" in its directory.
func mountsAfter(t *testing.T, c *exec.Cmd) {
	t.Helper()
	dir, _ := strings.CutPrefix(c.Env[len(c.Env)-1], "DIR=")
	t.Cleanup(func() {
		if err := unix.Unmount(filepath.Join(dir, "m"), unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// foreignNamespace has a descriptor of a namespace in which nobody is any more.
const foreignNamespace = `
child = os.fork()
if child == 0:
    must(libc.unshare(0x04000000)) # CLONE_NEWUTS
    os.kill(os.getpid(), signal.SIGSTOP)
os.waitpid(child, os.WUNTRACED)
n = os.open("/proc/%d/ns/uts" % child, os.O_RDONLY)
os.kill(child, signal.SIGKILL)
os.waitpid(child, 0)
`

// supervised installs a seccomp filter that lets everything pass but sysfs(2),
// which nobody calls: of that it asks a supervisor.
func supervised(flags int) string {
	return fmt.Sprintf(`f = ctypes.create_string_buffer(struct.pack("HBBI" * 4, 0x20, 0, 0, 0, 0x15, 0, 1, 139, 6, 0, 0, 0x7fc00000, 6, 0, 0, 0x7fff0000)); must(libc.syscall(317, 1, %d, struct.pack("HxxxxxxQ", 4, ctypes.addressof(f))))`, flags)
}

// leftBehind forks a process that is nobody's child here and ends with the
// program. What the program shares at this point, it has too.
const leftBehind = `
import select
program = os.getpid()
if os.fork() == 0:
    if os.fork() == 0:
        os.close(3)
        select.select([os.pidfd_open(program)], [], [])
    os._exit(0)
os.wait()
`

// leftBehindWithout is leftBehind with a process that does something first.
func leftBehindWithout(do string) string {
	return strings.Replace(leftBehind, "os.close(3)", "os.close(3); "+do, 1)
}

// dispatching has a thread that handles its system calls by itself, and that a call of ours would end the program in
// (PR_SET_SYSCALL_USER_DISPATCH). It makes none, until it is told that the kernel does that again.
var dispatching = `
import threading
lock, selector, spinning = ctypes.c_int(), ctypes.create_string_buffer(1), []
libc.pthread_spin_init(ctypes.byref(lock), 0), libc.pthread_spin_lock(ctypes.byref(lock))
def spin():
    spinning.append(threading.get_native_id())
    must(libc.prctl(59, ctypes.c_ulong(1), ctypes.c_ulong(0), ctypes.c_ulong(0), ctypes.byref(selector)))
    libc.pthread_spin_lock(ctypes.byref(lock))
def worked():
    with open("/proc/self/task/%d/stat" % spinning[0]) as f:
        return int(f.read().rsplit(")", 1)[1].split()[11])
thread = threading.Thread(target=spin)
thread.start()
while not spinning: pass
began = worked()
while worked() < began + 3: pass
selector[0] = 1
` + atEnd(`selector.__setitem__(0, 0), libc.pthread_spin_unlock(ctypes.byref(lock)), thread.join()`)

// leftBehindAfter is leftBehind with a process that has done something when the program is ready.
func leftBehindAfter(do string) string {
	return strings.Replace(leftBehind, "os.close(3)", do+"; os.close(3)", 1)
}

// useSemaphores makes some, and a way to use one; removeSemaphores is for a program that starts no other any more.
const useSemaphores = `i = must(libc.semget(0, 3, 0o600)); use = lambda number, value, flags: must(libc.semop(i, struct.pack("Hhh", number, value, flags), 1))
`

var removeSemaphores = atEnd("libc.semctl(i, 0, 0)")

func unshared(flags uintptr) func(*testing.T, *exec.Cmd) {
	return func(_ *testing.T, c *exec.Cmd) { c.SysProcAttr.Unshareflags = flags }
}

// TestBlockers has a program for each way in which something at the source
// stands in the way of a move. Each is named, with a hint, and the program goes
// on as if nothing had looked at it.
func TestBlockers(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Fatal("python3 plays the process: ", err)
	}
	type blocker struct {
		code migrate.Code
		text string // what the detail has in it
	}
	for _, tt := range []struct {
		name    string
		prepare func(*testing.T, *exec.Cmd)
		program string
		want    []blocker
		warning string
	}{
		{"nothing", nil, ``, nil, "CPU time"},
		{"stopped child", nil, `import subprocess; p = subprocess.Popen(["sleep", "999"], preexec_fn=lambda: libc.prctl(1, 9, 0, 0, 0)); p.send_signal(signal.SIGSTOP); os.waitpid(p.pid, os.WUNTRACED)`, nil, "notified of the stop again"},
		{"pipe from outside", outsidePipe, ``, []blocker{{migrate.CodeOutsideEnd, "descriptor 4 of process "}}, ""},
		{"socket pair from outside", outsideSocket, ``, []blocker{{migrate.CodeOutsideEnd, "descriptor 4 "}}, ""},
		{"debugger", outsideDebugged, `must(libc.ptrace(0x4206, int(os.environ["DEBUGGED"]), None, None))`, []blocker{{migrate.CodeTraced, " is tracing process "}}, ""}, // PTRACE_SEIZE
		{"signals to another process", nil, `a, b = socket.socketpair(); fcntl.fcntl(a, fcntl.F_SETOWN, os.getppid())`, []blocker{{migrate.CodeOutsideEnd, "sends signals to"}}, ""},
		{"network namespace", unshared(syscall.CLONE_NEWNET), ``, []blocker{{migrate.CodeNamespace, " net namespace "}}, ""},
		{"mounts", unshared(syscall.CLONE_NEWNS), ``, []blocker{{migrate.CodeNamespace, " mnt namespace "}}, ""},
		{"semaphores", unshared(syscall.CLONE_NEWIPC), ``, []blocker{{migrate.CodeNamespace, " ipc namespace "}}, ""},
		{"host name", unshared(syscall.CLONE_NEWUTS), ``, []blocker{{migrate.CodeNamespace, " uts namespace "}}, ""},
		{"user namespace", unshared(syscall.CLONE_NEWUSER), ``, []blocker{{migrate.CodeNamespace, " user namespace "}}, ""}, // whose capabilities would become real
		{"control groups", unshared(syscall.CLONE_NEWCGROUP), ``, []blocker{{migrate.CodeNamespace, " cgroup namespace "}}, ""},
		{"shared directory", func(_ *testing.T, c *exec.Cmd) { c.SysProcAttr.Cloneflags = syscall.CLONE_FS }, ``, []blocker{{migrate.CodeSharedKernel, "shares its working directory with process"}}, ""},
		{"hugetlbfs", mountsAfter, `p = os.environ["DIR"] + "/m"; os.mkdir(p); must(libc.mount(b"none", p.encode(), b"hugetlbfs", 0, None)); f = os.open(p + "/f", os.O_RDWR | os.O_CREAT); must(libc.mmap(None, 2 << 20, 3, 0x4001, f, 0))`, []blocker{{migrate.CodeMapping, "a hugetlbfs file"}, {migrate.CodeDescriptor, "a hugetlbfs file"}}, ""},
		{"SysV memory", nil, `i = must(libc.shmget(0, 4096, 0o600)); must(libc.shmat(i, None, 0)); must(libc.shmctl(i, 0, None))`, nil, ""},
		{"SysV memory of others", nil, `i = must(libc.shmget(0, 4096, 0o600)); must(libc.shmat(i, None, 0)); must(libc.shmctl(i, 0, None))` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "is shared with process"}}, ""},
		{"SysV memory, not attached", nil, `i = must(libc.shmget(0, 4096, 0o600)); ` + atEnd("libc.shmctl(i, 0, None)"), nil, ""},
		{"SysV memory of others, not attached", nil, `r, w = os.pipe()` + leftBehindAfter(`os.write(w, struct.pack("i", libc.shmget(0, 4096, 0o600))); os.close(r); os.close(w)`) + `i, = struct.unpack("i", os.read(r, 4)); os.close(r); os.close(w); must(libc.shmdt(ctypes.c_void_p(libc.shmat(i, None, 0)))); ` + atEnd("libc.shmctl(i, 0, None)"), []blocker{{migrate.CodeProcessState, "did not create and has not attached"}}, ""},
		{"SysV memory that another has used", nil, `i = must(libc.shmget(0, 4096, 0o600)); r, w = os.pipe()` + leftBehindAfter(`libc.shmdt(ctypes.c_void_p(libc.shmat(i, None, 0))); os.close(r); os.close(w)`) + `os.close(w); os.read(r, 1); os.close(r); ` + atEnd("libc.shmctl(i, 0, None)"), []blocker{{migrate.CodeOutsideEnd, "was last used by process"}}, ""},
		{"POSIX memory that nobody has open", nil, `p = "/dev/shm/blocker-%d" % os.getpid(); open(p, "w").close(); ` + atEnd("os.unlink(p)"), nil, "although the process may use it: /dev/shm/blocker-"},
		{"full table", nil, `import resource; n = max(os.dup(0) for _ in range(20)); resource.setrlimit(resource.RLIMIT_NOFILE, (n, n)); os.close = lambda fd: os.dup2(0, fd)`, []blocker{{migrate.CodeProcessState, "open files, and dirty tracking"}}, ""},
		{"file of the kernel's about a descriptor", nil, `f = open("/proc/self/fdinfo/0")`, nil, ""},
		{"watch on an unlinked file of another process", nil, `f = open(os.environ["DIR"] + "/f", "w")` + leftBehind + `must(libc.inotify_add_watch(must(libc.inotify_init()), f.name.encode(), 2)); os.unlink(f.name); f.close()`, []blocker{{migrate.CodeDescriptor, "no process in the tree holds"}}, "inotify"},
		{"pidfd of another process", nil, `f = os.pidfd_open(os.getppid())`, []blocker{{migrate.CodeOutsideEnd, "is a pidfd of process"}}, ""},
		{"epoll for a file of others", nil, `import select; e = select.epoll(); f = os.eventfd(0); e.register(f)` + leftBehindWithout("e.close()") + `os.close(f)`, []blocker{{migrate.CodeDescriptor, "watches a file that no process in the tree has open"}}, ""},
		{"thread with descriptors of its own", nil, `import threading, time; done = threading.Event(); threading.Thread(target=lambda: (libc.unshare(0x400), os.close(3), done.set(), time.sleep(999)), daemon=True).start(); done.wait()`, []blocker{{migrate.CodeProcessState, "has its own descriptor table"}}, ""},
		{"session that a zombie leads", nil, `
must(libc.prctl(36, 1, 0, 0, 0)) # PR_SET_CHILD_SUBREAPER
import select
program = os.getpid()
if (leader := os.fork()) == 0:
    os.setsid()
    if os.fork() == 0:
        os.close(3), select.select([os.pidfd_open(program)], [], [])
    os._exit(0)
os.waitid(os.P_PID, leader, os.WEXITED | os.WNOWAIT)`, []blocker{{migrate.CodeProcessState, "is the session leader of process"}}, ""},
		{"OFD lock of a mapping", nil, `f = open(os.environ["DIR"] + "/f", "w+"); fcntl.fcntl(f, 37, struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 0, 0)); libc.mmap(None, 4096, 1, 1, f.fileno(), None); f.close()`, nil, "F_OFD_SETLK"},
		{"SysV message queue", nil, `i = must(libc.msgget(0, 0o600)); ` + atEnd("libc.msgctl(i, 0, None)") + `; must(libc.msgsnd(i, struct.pack("Q", 1), 0, 0))`, nil, ""},
		{"SysV message queue to others", nil, `i = must(libc.msgget(0, 0o600)); must(libc.msgsnd(i, struct.pack("Q", 1), 0, 0))` + leftBehindAfter(`must(libc.msgrcv(i, ctypes.create_string_buffer(8), 0, 0, 0))`) + atEnd("libc.msgctl(i, 0, None)"), []blocker{{migrate.CodeOutsideEnd, " is used by both the process and process "}}, ""},
		{"SysV message queue that was left", nil, `i = must(libc.msgget(0, 0o600)); ` + atEnd("libc.msgctl(i, 0, None)"), []blocker{{migrate.CodeDegraded, "may belong to the process"}}, ""},
		{"SysV semaphores", nil, `i = must(libc.semget(0, 3, 0o600)); ` + atEnd("libc.semctl(i, 0, 0)") + `; must(libc.semop(i, struct.pack("Hhh", 2, 1, 0), 1))`, nil, ""},
		{"SysV semaphores of others", nil, useSemaphores + leftBehindAfter(`use(1, 1, 0)`) + `use(2, 1, 0); ` + removeSemaphores, []blocker{{migrate.CodeOutsideEnd, " is used by both the process and process "}}, ""},
		{"SysV semaphores that others undo", nil, useSemaphores + leftBehindAfter(`use(1, 1, 0x1000)`) + `[None for _ in iter(lambda: must(libc.semctl(i, 1, 12)), 1)]; use(1, 1, 0); ` + removeSemaphores, []blocker{{migrate.CodeOutsideEnd, " is used by both the process and process "}}, ""},
		{"SysV semaphores that others wait for", nil, useSemaphores + `use(2, 1, 0)` + leftBehindAfter(`import threading; threading.Thread(target=use, args=(1, -1, 0), daemon=True).start(); [None for _ in iter(lambda: must(libc.semctl(i, 1, 14)), 1)]`) + removeSemaphores, []blocker{{migrate.CodeOutsideEnd, " is used by both the process and process "}}, ""},
		{"SysV semaphores of others alone", nil, useSemaphores + leftBehindAfter(`use(1, 1, 0x1000)`) + removeSemaphores, nil, "is not migrated: the process may use it"},
		{"replaced file", nil, `f = open(os.environ["DIR"] + "/f", "w"); os.mkdir(f.name + "d"); g = f.name + "d/2"; os.link(f.name, g); open(g + "3", "w").close(); os.replace(g + "3", f.name)`, []blocker{{migrate.CodeFileGone, "/f"}}, ""},
		{"socket file with two names", nil, `p = os.environ["DIR"] + "/s"; s = socket.socket(socket.AF_UNIX); s.bind(p); os.link(p, p + "2")`, []blocker{{migrate.CodeDegraded, "further or hidden name"}}, ""},
		{"socket file with its second name only", nil, `p = os.environ["DIR"] + "/s"; s = socket.socket(socket.AF_UNIX); s.bind(p); os.link(p, p + "2"); os.unlink(p)`, nil, ""},
		{"lease", nil, `f = open(os.environ["DIR"] + "/f", "w"); r = open(f.name); f.close(); fcntl.fcntl(r, 1024, fcntl.F_RDLCK)`, nil, ""},
		{"write lease", nil, `f = open(os.environ["DIR"] + "/f", "w"); f.close(); r = open(f.name); signal.signal(signal.SIGIO, lambda *_: os._exit(1)); fcntl.fcntl(r, 1024, fcntl.F_WRLCK)`, nil, ""},
		{"directory that sends signals", nil, `d = os.open(os.environ["DIR"], os.O_RDONLY); fcntl.fcntl(d, 1026, 0x80000004)`, []blocker{{migrate.CodeDescriptor, "F_NOTIFY"}}, ""},
		{"namespace", nil, `n = open("/proc/self/ns/net")`, nil, "will refer to the destination's namespace"},
		{"namespace of its own", nil, foreignNamespace, []blocker{{migrate.CodeNamespace, "not one of the host's namespaces"}}, ""},
		{"file below a mount", mountsAfter, `p = os.environ["DIR"] + "/m"; os.mkdir(p); f = open(p + "/f", "w"); must(libc.mount(b"none", p.encode(), b"tmpfs", 0, None))`, []blocker{{migrate.CodeFileGone, "/m/f was removed, renamed, replaced or is hidden by a mount"}}, ""},
		{"mount without a place", nil, `must(libc.syscall(428, -100, b"/", 1))`, []blocker{{migrate.CodeDescriptor, "a detached mount"}}, ""},
		{"file system being mounted", nil, `must(libc.syscall(430, b"tmpfs", 0))`, []blocker{{migrate.CodeDescriptor, "a file system that is being mounted"}}, ""},
		{"secret memory", calls(unix.SYS_MEMFD_SECRET), `must(libc.syscall(447, 0))`, []blocker{{migrate.CodeDescriptor, "memfd_secret"}}, ""},
		{"fanotify of a user", nil, `os.seteuid(1); must(libc.fanotify_init(0x200, 0)); os.seteuid(0)`, []blocker{{migrate.CodeDescriptor, "without CAP_SYS_ADMIN"}}, "(fanotify)"},
		{"fanotify that decides", nil, `must(libc.fanotify_init(4, 0))`, []blocker{{migrate.CodeDescriptor, "(fanotify) makes file access decisions"}}, "(fanotify)"},
		{"performance counter", nil, `must(libc.syscall(298, struct.pack("IIQ", 1, 128, 0).ljust(128, b"\0"), 0, -1, -1, 0))`, []blocker{{migrate.CodeDescriptor, "a performance counter"}}, ""},
		{"eBPF map", nil, `must(libc.syscall(321, 0, struct.pack("IIIII", 2, 4, 4, 1, 0).ljust(72, b"\0"), 72))`, []blocker{{migrate.CodeDescriptor, "eBPF"}}, ""},
		{"Landlock's rules", calls(unix.SYS_LANDLOCK_CREATE_RULESET), `must(libc.syscall(444, struct.pack("Q", 1), 8, 0))`, []blocker{{migrate.CodeDescriptor, "Landlock"}}, ""},
		{"file system of the program's", device("/dev/fuse"), `f = os.open("/dev/fuse", os.O_RDWR)`, []blocker{{migrate.CodeDescriptor, "(FUSE)"}}, ""},
		{"network device of the program's", device("/dev/net/tun"), `f = os.open("/dev/net/tun", os.O_RDWR)`, nil, ""},
		{"log of the kernel", device("/dev/kmsg"), `f = os.open("/dev/kmsg", os.O_RDONLY)`, []blocker{{migrate.CodeDescriptor, "the kernel log"}}, ""},
		{"device", device("/dev/loop-control"), `f = os.open("/dev/loop-control", os.O_RDWR)`, []blocker{{migrate.CodeDescriptor, "a character device"}}, ""},
		{"disk", device("/dev/loop0"), `f = os.open("/dev/loop0", os.O_RDONLY)`, []blocker{{migrate.CodeDescriptor, "a block device"}}, ""},
		{"timer of another", nil, `must(libc.syscall(222, (~os.getppid() << 3) | 2, None, ctypes.byref(ctypes.c_int())))`, []blocker{{migrate.CodeOutsideEnd, "CPU clock of process"}}, ""},
		{"removed directory", nil, `d = os.environ["DIR"] + "/d"; os.mkdir(d); os.chdir(d); os.rmdir(d)`, nil, ""},
		{"timer that nobody hears", nil, `signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2}); must(libc.syscall(222, 1, struct.pack("qii", 0, signal.SIGUSR2, 0) + bytes(48), ctypes.byref(i := ctypes.c_int()))); must(libc.syscall(223, i.value, 0, struct.pack("4q", 0, 10**6, 0, 10**6), None))
while not signal.sigpending(): pass`, nil, "timer_getoverrun(2)"},
		{"raw and packet sockets", nil, `s = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6); p = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)`, nil, "2 raw, ping or packet sockets"},
		{"raw socket with a program", nil, withProgram(`socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)`), []blocker{{migrate.CodeDescriptor, "SO_ATTACH_BPF"}}, ""},
		{"packet socket with a program", nil, withProgram(`socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)`), []blocker{{migrate.CodeDescriptor, "SO_ATTACH_BPF"}}, ""},
		{"packet socket with a ring", nil, `s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0); s.setsockopt(263, 5, struct.pack("IIII", 4096, 1, 2048, 2))`, nil, "1 raw"},
		{"packet socket with a ring, mapped", nil, `s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0); s.setsockopt(263, 5, struct.pack("IIII", 4096, 1, 2048, 2)); m = mmap.mmap(s.fileno(), 4096)`, nil, "1 raw"},
		{"ring of a closed packet socket", nil, `s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0); s.setsockopt(263, 5, struct.pack("IIII", 4096, 1, 2048, 2)); libc.mmap(None, 4096, 3, 1, s.fileno(), None); s.close()`, []blocker{{migrate.CodeMapping, "socket:["}}, ""},
		{"packet socket of a group", nil, `s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0); s.bind(("lo", 0x88b5)); s.setsockopt(263, 18, os.getpid() & 0xffff)`, nil, "1 raw"},
		{"packet socket of a group with a program", nil, `s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0); s.bind(("lo", 0x88b5)); s.setsockopt(263, 18, os.getpid() & 0xffff | 6 << 16)`, []blocker{{migrate.CodeDescriptor, "PACKET_FANOUT_DATA"}}, ""},
		{"vsock", opens(unix.AF_VSOCK, unix.SOCK_STREAM, 0), `s = socket.socket(40, socket.SOCK_STREAM)`, []blocker{{migrate.CodeDescriptor, "a vsock socket"}}, ""},
		{"XDP", opens(unix.AF_XDP, unix.SOCK_RAW, 0), `s = socket.socket(44, socket.SOCK_RAW)`, []blocker{{migrate.CodeDescriptor, "an XDP socket"}}, ""},
		{"UDP-Lite", opens(unix.AF_INET, unix.SOCK_DGRAM, unix.IPPROTO_UDPLITE), `s = socket.socket(2, socket.SOCK_DGRAM, 136)`, []blocker{{migrate.CodeDescriptor, "a UDP-Lite socket"}}, ""},
		{"crypto API", opens(unix.AF_ALG, unix.SOCK_SEQPACKET, 0), `s = socket.socket(38, socket.SOCK_SEQPACKET)`, []blocker{{migrate.CodeDescriptor, "a crypto API socket"}}, ""},
		{"several paths", opens(unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_MPTCP), `s = socket.socket(2, socket.SOCK_STREAM, 262); s.bind(("127.0.0.1", 0)); s.listen(); c = socket.socket(2, socket.SOCK_STREAM, 262); c.connect(s.getsockname()); a, _ = s.accept(); s.close(); a.setblocking(False)`, []blocker{{migrate.CodeDescriptor, "(MPTCP)"}}, ""},
		{"program for the sockets of a port", nil, `s = socket.socket(); s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1); f = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0)); s.setsockopt(socket.SOL_SOCKET, 51, struct.pack("HxxxxxxQ", 1, ctypes.addressof(f))); s.bind(("127.0.0.1", 0)); s.listen()`, nil, ""},
		{"program for the sockets of a port, of which one stays", nil, `s, u = (socket.socket(type=socket.SOCK_DGRAM) for _ in "su"); [(x.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1), x.bind(("127.0.0.1", s.getsockname()[1]))) for x in (s, u)]; f = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0)); s.setsockopt(socket.SOL_SOCKET, 51, struct.pack("HxxxxxxQ", 1, ctypes.addressof(f)))` + leftBehindWithout(`s.close()`) + "\nu.close()", nil, "the 1 migrated sockets will be renumbered|1 UDP sockets"},
		{"program for the UDP sockets of a port", nil, strings.Replace(withProgram(`socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1); s.bind(("127.0.0.1", 0))`), "SOL_SOCKET, 50", "SOL_SOCKET, 52", 1), []blocker{{migrate.CodeDescriptor, "SO_ATTACH_REUSEPORT_EBPF"}}, ""},
		{"sockets of a port without a program", nil, `s, u = socket.socket(), socket.socket(type=socket.SOCK_DGRAM); [(x.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1), x.bind(("127.0.0.1", 0))) for x in (s, u)]; s.listen()`, nil, ""},
		{"policy of IPsec", nil, `s = socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(socket.SOL_IP, 17, struct.pack("40xH118xBBBB4x20xB3xH38x", 2, 1, 0, 0, 0, 50, 2))`, []blocker{{migrate.CodeDescriptor, "IP_XFRM_POLICY"}}, ""},
		{"policy of IPsec of a raw socket", nil, `s = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6); s.setsockopt(socket.IPPROTO_IPV6, 35, struct.pack("40xH118xBBBB4x", 10, 1, 0, 0, 0))`, nil, "1 raw"},
		{"flow label of the process", nil, `s = socket.socket(socket.AF_INET6); s.setsockopt(socket.IPPROTO_IPV6, 32, struct.pack("16sIBBHHHI", socket.inet_pton(socket.AF_INET6, "::1"), 0, 0, 2, 1, 6, 6, 0))`, []blocker{{migrate.CodeDescriptor, "IPV6_FLOWLABEL_MGR"}}, ""},
		{"signed segments", nil, `s = socket.socket(); s.setsockopt(6, 14, struct.pack("HH4s120xxBHi80s", 2, 0, socket.inet_aton("127.0.0.1"), 0, 3, 0, b"key"))`, nil, ""},
		{"netlink socket", nil, `s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16)`, []blocker{{migrate.CodeDescriptor, "a netlink socket of protocol 16"}}, ""},
		{"connection of a unix socket", nil, `a = socket.socket(socket.AF_UNIX); a.bind("\0blocker"); a.listen(); b = socket.socket(socket.AF_UNIX); b.connect("\0blocker"); c = a.accept()`, nil, ""},
		{"connection of a unix socket, its listener closed", nil, `a = socket.socket(socket.AF_UNIX); a.bind("\0blocker2"); a.listen(); b = socket.socket(socket.AF_UNIX); os.seteuid(1); b.connect("\0blocker2"); os.seteuid(0); c = a.accept(); a.close()`, nil, ""},
		{"connection from elsewhere to an abstract name", listeningAbstract, `a = socket.socket(socket.AF_UNIX); a.connect(os.environ["LISTENS"].replace("@", "\0"))`, []blocker{{migrate.CodeOutsideEnd, "is connected to a socket of another process"}}, ""},
		{"connection that nobody accepts", waitingListener, `a = socket.socket(socket.AF_UNIX); a.connect(os.environ["WAITS"])`, []blocker{{migrate.CodeOutsideEnd, "has not accepted yet"}}, ""},
		{"UDP socket for IPsec", nil, `s = socket.socket(type=socket.SOCK_DGRAM); s.setsockopt(17, 100, 2)`, []blocker{{migrate.CodeDescriptor, "UDP_ENCAP"}}, ""},
		{"connection", listening, `c = socket.create_connection(("127.0.0.1", int(os.environ["LISTENS"])))`, []blocker{{migrate.CodeDescriptor, "whose peer is on this host"}}, ""},
		{"listener", nil, `s = socket.create_server(("127.0.0.1", 0))`, nil, "those clients must retry"},
		{"connection with itself", nil, `s = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(s.getsockname()); a, _ = s.accept()`, nil, ""},
		{"lock of a mapping", nil, `import fcntl, sys; f = open(sys.executable); fcntl.flock(f, fcntl.LOCK_SH); libc.mmap(None, 4096, 1, 1, f.fileno(), None); f.close()`, []blocker{{migrate.CodeDescriptor, "only through a mapping"}}, ""},
		{"timer of some thread's time", nil, `import threading, time; threading.Thread(target=time.sleep, args=(999,), daemon=True).start(); libc.timer_create(3, None, ctypes.create_string_buffer(8))`, nil, "an unidentified thread"},
		{"child of another thread", nil, `import concurrent.futures as c, subprocess; e = c.ThreadPoolExecutor(); p = e.submit(subprocess.Popen, ["sleep", "999"], preexec_fn=lambda: libc.prctl(1, 9, 0, 0, 0)).result()`, nil, "PR_SET_PDEATHSIG"},
		{"signalfd of a child", nil, `import select, subprocess; e = select.epoll(); s = libc.signalfd(-1, bytes(128), 0); e.register(s); p = subprocess.Popen(["sleep", "999"], pass_fds=[s, e.fileno()], preexec_fn=lambda: libc.prctl(1, 9, 0, 0, 0)); os.close(s)`, []blocker{{migrate.CodeDescriptor, "a signalfd of another process"}}, ""},
		{"error ahead of messages", nil, `a, b = socket.socketpair(type=socket.SOCK_SEQPACKET); a.send(b"x"); b.send(b"y"); b.close()`, []blocker{{migrate.CodeDescriptor, "a pending error"}}, ""},
		{"urgent data of a unix socket", nil, `a, b = socket.socketpair(); a.send(b"!", socket.MSG_OOB)`, []blocker{{migrate.CodeDescriptor, "MSG_OOB"}}, ""},
		{"UDP sockets of one port", nil, `s, u = (socket.socket(type=socket.SOCK_DGRAM) for _ in "su"); [(x.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1), x.bind(("127.0.0.1", s.getsockname()[1]))) for x in (s, u)]`, nil, "may be distributed differently|2 UDP sockets"},
		{"connection that has ended", nil, `s = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(s.getsockname()); a, _ = s.accept(); a.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)); a.close(); s.close()`, nil, "1 TCP connections"},
		{"connection that has timed out", nil, `import select; s = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(s.getsockname()); a, _ = s.accept(); s.close(); f = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0)); a.setsockopt(socket.SOL_SOCKET, 26, struct.pack("H6xQ", 1, ctypes.addressof(f))); c.setsockopt(6, socket.TCP_USER_TIMEOUT, 1); c.send(b"x"); select.select([c], [], []); a.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)); a.close()`, nil, "ECONNRESET|1 TCP connections"},
		{"file of the kernel's", nil, `m = open("/proc/self/mem", "rb"); i = open("/proc/meminfo")` + leftBehindWithout(`m.close(); i.close(); i = open("/proc/meminfo")`), nil, "(/proc/meminfo) will describe the destination host"},
		{"file of the kernel's, for writing", nil, `m = open("/proc/self/mem", "rb+", 0)`, []blocker{{migrate.CodeDescriptor, "/mem"}}, ""},
		{"file of the kernel's about another process", nil, `m = open("/proc/%d/stat" % os.getppid())`, []blocker{{migrate.CodeDescriptor, "/stat"}}, ""},
		{"POSIX message queue", nil, `q = must(libc.mq_open(b"/blocker", 0o102, 0o600, None)); libc.mq_unlink(b"/blocker")`, nil, ""},
		{"POSIX message queue of others", nil, `q = must(libc.mq_open(b"/blocker", 0o102, 0o600, None)); libc.mq_unlink(b"/blocker")` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "/blocker (deleted)) is also held by process "}}, ""},
		{"POSIX message queue that others have opened", nil, `q = must(libc.mq_open(b"/blocker", 0o102, 0o600, None))` + leftBehindAfter(`must(libc.mq_open(b"/blocker", 0)); libc.mq_unlink(b"/blocker"); os.close(q)`), []blocker{{migrate.CodeOutsideEnd, "(POSIX message queue /blocker) is also open in process "}}, ""},
		{"POSIX message queue that a thread is told of", nil, `q = must(libc.mq_open(b"/blocker", 0o102, 0o600, None)); libc.mq_unlink(b"/blocker"); s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0); c = ctypes.create_string_buffer(32); must(libc.mq_notify(q, struct.pack("Qii48x", ctypes.addressof(c), s.fileno(), 2)))`, []blocker{{migrate.CodeDescriptor, "uses SIGEV_THREAD notifications"}}, ""},
		{"filtered socket pair", nil, `a, b = socket.socketpair(); f = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 100)); a.setsockopt(socket.SOL_SOCKET, 26, struct.pack("HxxxxxxQ", 1, ctypes.addressof(f)))`, []blocker{{migrate.CodeDescriptor, "with a filter"}}, ""},
		{"io_uring with a personality", nil, withRing + `must(libc.syscall(427, ring, 9, None, 0))`, []blocker{{migrate.CodeDescriptor, "an io_uring instance with registered personalities"}}, ""},
		{"io_uring that is only mapped", nil, withRing + `os.closerange(ring, ring + 3)`, []blocker{{migrate.CodeMapping, "maps anon_inode:[io_uring]"}}, ""},
		{"io_uring with a pending read", nil, withRing + `a, b = socket.socketpair(); submit(22, a.fileno(), ctypes.addressof(p), 1)`, []blocker{{migrate.CodeDescriptor, "IORING_OP_READ"}}, ""},
		{"io_uring with a pending timeout", nil, withRing + `submit(11, -1, ctypes.addressof(p), 1)`, []blocker{{migrate.CodeDescriptor, "IORING_OP_TIMEOUT"}}, ""},
		{"io_uring with a closed file", nil, withRing + `e = os.eventfd(0); must(libc.syscall(427, ring, 2, struct.pack("i", e), 1)); os.close(e)`, []blocker{{migrate.CodeDescriptor, "registered file (slot 0)"}}, ""},
		{"userfaultfd", nil, `must(libc.syscall(323, 1))`, []blocker{{migrate.CodeDescriptor, "userfaultfd"}}, ""},
		{"ports", ports, `must(libc.ioperm(0x80, 1, 1))`, []blocker{{migrate.CodeProcessState, "I/O ports"}}, ""},
		{"calls that it handles itself", nil, dispatching, []blocker{{migrate.CodeProcessState, "handles its system calls itself"}}, ""},
		{"secret memory", nil, `f = must(libc.syscall(447, 0)); os.ftruncate(f, 4096); must(libc.mmap(None, 4096, 3, 1, f, 0)); os.close(f)`, []blocker{{migrate.CodeMapping, "memfd_secret"}}, ""},
		{"AIO that does not end", nil, `must(libc.syscall(206, 8, ctypes.byref(c := ctypes.c_ulong()))); r = ctypes.create_string_buffer(struct.pack("16xH2xIQ32x", 5, os.eventfd(0), 1)); must(libc.syscall(209, c, ctypes.c_long(1), ctypes.byref(ctypes.pointer(r))))`, []blocker{{migrate.CodeProcessState, "1 AIO requests"}}, ""},
		{"key", nil, `must(libc.syscall(250, 1, None)); must(libc.syscall(248, b"user", b"hello", b"payload", 7, -3))`, []blocker{{migrate.CodeDegraded, "that are not migrated: user hello"}}, ""},
		{"key of systemd's", nil, `must(libc.syscall(250, 1, None)); must(libc.syscall(248, b"user", b"invocation_id", b"payload", 7, -3))`, nil, ""},
		{"supervised calls", nil, supervised(0), []blocker{{migrate.CodeProcessState, "SECCOMP_RET_USER_NOTIF"}}, ""},
		{"supervisor of its own", nil, supervised(8), []blocker{{migrate.CodeProcessState, "SECCOMP_RET_USER_NOTIF"}, {migrate.CodeDescriptor, "seccomp notify"}}, ""},
		{"common memory", nil, `must(libc.mmap(None, 4096, 3, 0x21, -1, 0))` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "is shared with process"}}, ""},
		{"memory, a descriptor outside", nil, `f = must(libc.memfd_create(b"m", 0)); os.ftruncate(f, 4096); m = must(libc.mmap(None, 4096, 3, 1, f, 0))` + leftBehindWithout("libc.munmap(ctypes.c_void_p(m), 4096)") + `os.close(f)`, []blocker{{migrate.CodeOutsideEnd, "is shared with process"}}, ""},
		{"descriptor, memory outside", nil, `f = must(libc.memfd_create(b"m", 0)); os.ftruncate(f, 4096); m = must(libc.mmap(None, 4096, 3, 1, f, 0))` + leftBehindWithout("os.close(f)") + `must(libc.munmap(ctypes.c_void_p(m), 4096))`, []blocker{{migrate.CodeOutsideEnd, "refers to memory shared with process"}}, ""},
		{"common memfd", nil, `f = must(libc.memfd_create(b"m", 0)); os.ftruncate(f, 4096); must(libc.mmap(None, 4096, 3, 1, f, 0)); os.close(f)` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "memory /memfd:m (deleted) at "}}, ""},
		{"eventfd from outside", nil, `e = os.eventfd(0)` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "is also held by process"}}, ""},
		{"memfd from outside", nil, `f = must(libc.memfd_create(b"m", 0)); os.ftruncate(f, 4096)` + leftBehind, []blocker{{migrate.CodeOutsideEnd, "is also held by process"}}, ""},
		{"deadline", nil, `must(libc.syscall(314, 0, struct.pack("IIQiIQQQ", 48, 6, 0, 0, 0, 10**6, 10**8, 10**8), 0))`, nil, ""},
		{"children that share what their parent does not", nil, `
for _ in range(2):
    child = must(libc.syscall(56, 0x200 | 17, 0, 0, 0, 0)) # CLONE_FS
    if child == 0:
        libc.prctl(1, 9), os.close(3), signal.pause() # PR_SET_PDEATHSIG
must(libc.unshare(0x200))`, []blocker{{migrate.CodeSharedKernel, "but not with its parent"}}, ""},
		{"child that shares another root", nil, `
if must(libc.syscall(56, 0x200 | 17, 0, 0, 0, 0)) == 0: # CLONE_FS
    libc.prctl(1, 9), os.close(3), signal.pause() # PR_SET_PDEATHSIG
os.chroot("/usr")`, nil, ""},
		{"terminal", nil, `m, s = os.openpty(); fcntl.ioctl(s, 0x540E, 0)`, nil, ""},
		{"terminal of another process", outsideTerminal, `fcntl.ioctl(4, 0x540E, 0); t = open("/dev/tty")`, []blocker{{migrate.CodeProcessState, "controlling terminal"}, {migrate.CodeDescriptor, " is /dev/pts/"}, {migrate.CodeDescriptor, " is /dev/tty"}}, ""},
		{"terminal for another process", nil, `m, s = os.openpty()` + leftBehindWithout("os.close(m)") + `os.close(s)`, []blocker{{migrate.CodeOutsideEnd, "the slave of descriptor "}}, ""},
		{"named pipe that nobody has read yet", nil, `p = os.environ["DIR"] + "/p"; os.mkfifo(p); r = os.open(p, os.O_RDONLY | os.O_NONBLOCK); w = os.open(p, os.O_WRONLY); os.write(w, b"text"); os.close(r)`, []blocker{{migrate.CodeDescriptor, "holds 4 unread bytes and has no reader"}}, ""},
		{"named pipe to another process", nil, `p = os.environ["DIR"] + "/p"; os.mkfifo(p); r = os.open(p, os.O_RDONLY | os.O_NONBLOCK); w = os.open(p, os.O_WRONLY)` + leftBehindWithout("os.close(r)") + `os.close(w)`, []blocker{{migrate.CodeOutsideEnd, "is also held by process"}}, ""},
		{
			"several", outsidePipe, `d = os.environ["DIR"] + "/d"; f = open(d, "w"); os.rename(d, d + "2"); os.mkdir(d + "3"); os.link(d + "2", d + "3/f"); os.unlink(d + "2"); s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16)`,
			[]blocker{{migrate.CodeOutsideEnd, "descriptor 4 of process "}, {migrate.CodeFileGone, "/d"}, {migrate.CodeDescriptor, "a netlink socket of protocol 16"}},
			"",
		},
		{"watches", nil, `must(libc.inotify_add_watch(must(libc.inotify_init()), b"/tmp", 2))`, nil, "inotify"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := startHolder(t, tt.program, tt.prepare)
			in, err := newHost(t).Inspect(t.Context(), inspection(c.Process.Pid))
			if err != nil {
				t.Fatal(err)
			}
			for _, want := range tt.want {
				if !slices.ContainsFunc(in.Blockers, func(f migrate.Finding) bool { return f.Code == want.code && strings.Contains(f.Detail, want.text) }) {
					t.Errorf("no %s with %q in %v", want.code, want.text, in.Blockers)
				}
			}
			for _, f := range in.Blockers {
				if !slices.ContainsFunc(tt.want, func(want blocker) bool { return f.Code == want.code && strings.Contains(f.Detail, want.text) }) {
					t.Errorf("also: %v", f)
				}
				if f.Hint == "" {
					t.Errorf("no hint: %v", f)
				}
			}
			warnings := strings.FieldsFunc(tt.warning, func(r rune) bool { return r == '|' }) // all of these, and no others
			for _, f := range in.Warnings {
				expected := slices.ContainsFunc(warnings, func(text string) bool { return strings.Contains(f.Detail, text) })
				ofMachine := strings.Contains(f.Detail, "has cgroup limits that are not migrated")
				residue := f.Code == migrate.CodeRecreated && f.Hint == ""
				if f.Code == migrate.CodeRecreated && tt.warning == "" || residue || ofMachine {
					continue
				}
				if f.Code != migrate.CodeDegraded && f.Code != migrate.CodeLost && f.Code != migrate.CodeRecreated || !expected {
					t.Errorf("a warning: %v", f)
				}
			}
			for _, text := range warnings {
				if !slices.ContainsFunc(in.Warnings, func(f migrate.Finding) bool { return strings.Contains(f.Detail, text) }) {
					t.Errorf("no warning of %q", text)
				}
			}
			if err := c.Process.Signal(unix.SIGUSR1); err != nil {
				t.Fatal(err)
			}
			var exit *exec.ExitError
			if err := c.Wait(); !errors.As(err, &exit) || exit.ExitCode() != 42 {
				t.Errorf("afterwards the process ends with %v", err)
			}
		})
	}
}

// TestSharedWithParent has programs that clone(2) has left something in common
// with their parents. It is descriptors in any case: the end of the pipe that
// they are ready on is to be closed for both.
func TestShared(t *testing.T) {
	for _, tt := range []struct {
		name  string
		flags int
		want  []string
	}{
		{"descriptors", 0, []string{"its descriptors"}},
		{"directory", unix.CLONE_FS, []string{"its descriptors", "its working directory"}},
		{"memory", unix.CLONE_VM, []string{"its descriptors", "its memory"}},
		{"handlers", unix.CLONE_VM | unix.CLONE_SIGHAND, []string{"its descriptors", "its memory", "its signal handlers"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// The child is in sigsuspend(2) on a stack of its own and runs nothing of
			// Python's, which may be in the same memory. The signal has it exit.
			c := startHolder(t, fmt.Sprintf(`
libc.signal(signal.SIGUSR1, libc._exit)
stack = libc.mmap(None, 1 << 16, 3, 0x22, -1, 0) + (1 << 16)
none = ctypes.create_string_buffer(128)
child = must(libc.clone(libc.sigsuspend, ctypes.c_void_p(stack), %d, none))
os.write(3, b"ready")
os.close(3)
os._exit(42 if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == signal.SIGUSR1 else 1)
`, tt.flags|unix.CLONE_FILES|int(unix.SIGCHLD)), nil)
			children, err := procfs.Process{PID: c.Process.Pid}.Children()
			if err != nil || len(children) != 1 {
				t.Fatalf("it has the children %v, %v", children, err)
			}
			child := children[0]
			t.Cleanup(func() {
				if c.ProcessState == nil {
					_ = unix.Kill(child, unix.SIGKILL)
				}
			})
			in, err := newHost(t).Inspect(t.Context(), inspection(child))
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, f := range in.Blockers {
				rest, ok := strings.CutPrefix(f.Detail, fmt.Sprintf("process %d shares ", child))
				rest, also := strings.CutSuffix(rest, fmt.Sprintf(" with process %d", c.Process.Pid))
				if f.Code != migrate.CodeSharedKernel || f.Hint == "" || !ok || !also {
					t.Errorf("also: %v", f)
					continue
				}
				got = append(got, rest)
			}
			slices.Sort(got)
			if !slices.Equal(got, tt.want) {
				t.Errorf("shared are %q, want %q", got, tt.want)
			}
			if err := unix.Kill(child, unix.SIGUSR1); err != nil {
				t.Fatal(err)
			}
			var exit *exec.ExitError
			if err := c.Wait(); !errors.As(err, &exit) || exit.ExitCode() != 42 {
				t.Errorf("afterwards the process ends with %v", err)
			}
		})
	}
}

// startHolder starts a program and waits until it is ready.
func startHolder(t *testing.T, program string, prepare func(*testing.T, *exec.Cmd)) *exec.Cmd {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	c := exec.Command("python3", "-c", fmt.Sprintf(holder, program))
	c.Env = append(os.Environ(), "DIR="+t.TempDir())
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	c.ExtraFiles = []*os.File{w}
	if prepare != nil {
		prepare(t, c)
	}
	err = c.Start()
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.ProcessState == nil {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
	})
	if said, err := io.ReadAll(r); err != nil || string(said) != "ready" {
		t.Fatalf("the program says %q, %v", said, err)
	}
	return c
}

// withRing is Python code that maps an io_uring instance and defines a function to submit one request.
const withRing = `p = ctypes.create_string_buffer(120); ring = must(libc.syscall(425, 4, p)); tail = struct.unpack_from("I", p, 44)[0]; ` +
	`queues = mmap.mmap(ring, 4096); entries = mmap.mmap(ring, 256, offset=0x10000000); ` +
	`submit = lambda op, fd, addr, n: (struct.pack_into("BxxxiQQI", entries, 0, op, fd, 0, addr, n), struct.pack_into("I", queues, tail, 1), must(libc.syscall(426, ring, 1, 0, 0, None, 0))); `
