package target_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// ordinaryProgram has what any user can have, and tries it out when it is asked to.
const ordinaryProgram = `
import ctypes, fcntl, mmap, os, pty, select, socket, sys, time, traceback
os.chdir(sys.argv[1])
libc = ctypes.CDLL(None)
file = open("file", "w+"); fcntl.flock(file, fcntl.LOCK_EX)
gone = open("gone", "w+"); gone.write("gone"); gone.flush(); os.unlink("gone")
memory = os.memfd_create("memory"); os.write(memory, b"memory")
shared = mmap.mmap(-1, 4096); shared[:6] = b"shared"
os.mkfifo("fifo"); fifo = os.open("fifo", os.O_RDWR)
os.mkdir("removed"); removed = os.open("removed", os.O_RDONLY); os.rmdir("removed")
stat, uptime = open("/proc/self/stat"), open("/proc/uptime")
listener = socket.socket(socket.AF_UNIX); listener.bind("socket"); listener.listen()
client = socket.socket(socket.AF_UNIX); client.connect("socket"); server, _ = listener.accept(); client.send(b"unix")
tcp = socket.create_server(("127.0.0.1", 0), reuse_port=True)
routes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
master, slave = pty.openpty()
os.mkdir("watched"); watch = libc.inotify_init(); libc.inotify_add_watch(watch, b"watched", 0x100)
if os.fork() == 0: os._exit(7)
open("ready", "w").close()
while not os.path.exists("check"): time.sleep(0.01)
try:
    os.write(fifo, b"fifo"); os.write(slave, b"pty"); open("watched/new", "w").close()
    said = [os.pread(gone.fileno(), 9, 0), os.pread(memory, 9, 0), shared[:6], os.read(fifo, 9), server.recv(9), os.read(master, 9), os.read(watch, 99)[16:19]]
    assert int(stat.read().split()[0]) == os.getpid() and uptime.read() and os.wait()[1] == 7 << 8
    socket.socket(socket.AF_UNIX).connect("socket")
    result = b" ".join(said).decode()
except Exception:
    result = traceback.format_exc()
with open("new", "w") as f: f.write(result)
os.rename("new", "result")
time.sleep(1000)
`

// startHis starts a program of that user, without a priority or a login of whoever runs the tests.
func startHis(t *testing.T, args ...string) int {
	const plain = `echo 4294967295 >/proc/self/loginuid; echo 500 >/proc/self/oom_score_adj; renice 0 $$; exec prlimit --nice=0 --rtprio=0 setpriv --reuid $0 --regid $0 --clear-groups "$@"`
	return startProgram(t, os.DevNull, "sh", append([]string{"-c", plain, fmt.Sprint(his)}, args...)...)
}

// A limit to users is in the way of nothing that is theirs.
func TestMoveLimited(t *testing.T) {
	const python = "/usr/bin/python3" // which all may run
	if _, err := os.Stat(python); err != nil {
		testenv.Missing(t, err)
	}
	host := newSource(t)
	dir := filepath.Join(scene(t), "his")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.Chown(dir, his, his)); err != nil {
		t.Fatal(err)
	}
	exists := func(name string) func() bool {
		return func() bool { return unix.Access(filepath.Join(dir, name), unix.F_OK) == nil }
	}
	pid := startHis(t, python, "-c", ordinaryProgram, dir)
	await(t, exists("ready"))
	options := limited.WithDefaults()
	options.AllowDegraded = true // both hosts have the same terminals
	move(t, host, pid, options)
	if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, exists("result"))
	if said := read(t, filepath.Join(dir, "result")); said != "gone memory shared fifo unix pty new" {
		t.Errorf("the program says %s", said)
	}
}
