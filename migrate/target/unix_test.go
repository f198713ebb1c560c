package target_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// Connections of a process with itself that wait in its unix listeners wait there after a move, in
// their order and with what their clients have sent.
func TestMoveClients(t *testing.T) { moveAndVerify(t, clientsProgram) }

// So they do if the agent dies when it has taken them: the source does not tell them again.
func TestMoveClientsOnce(t *testing.T) {
	verifyAfter(t, clientsProgram, func(host *source.Host, pid int) {
		d, options := newDestination(t), migrate.Options{}.WithDefaults()
		d.reserve(inventoryOf(t, host, pid, options), options)
		d.dies, d.prepared = true, func() { d.do(order{Do: "commit in part"}) }
		d.take(host, pid, options, func() {})
	})
}

// Unix sockets that are on their way in others, and that the process does not have open as well, are
// what they were after a move.
func TestMovePassed(t *testing.T) { moveAndVerify(t, passedProgram) }

// moveAndVerify moves a program that has something and has it verify that. A rehearsal changes nothing.
func moveAndVerify(t *testing.T, program string) {
	t.Helper()
	verifyAfter(t, program, func(host *source.Host, pid int) {
		move(t, host, pid, migrate.Options{Rehearse: true}.WithDefaults())
		move(t, host, pid, migrate.Options{}.WithDefaults())
	})
}

func verifyAfter(t *testing.T, program string, moves func(host *source.Host, pid int)) {
	t.Helper()
	python := needPython(t)
	host := newSource(t)
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // for another user
		t.Fatal(err)
	}
	pid := startProgram(t, filepath.Join(dir, "log"), python, "-c", program+verifyProgram, dir)
	exists := func(name string) func() bool {
		return func() bool {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		}
	}
	await(t, exists("ready"))
	moves(host, pid)
	if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	await(t, exists("result"))
	if said := read(t, filepath.Join(dir, "result")); said != "ok" {
		t.Errorf("the program says: %s", said)
	}
}

const clientsProgram = `
import os, socket, struct, sys

dir = sys.argv[1]
long = bytes(range(256)) * 500
names = {socket.SOCK_STREAM: dir + "/stream", socket.SOCK_SEQPACKET: dir + "/packets"}
listeners = []
for kind, name in (*names.items(), (socket.SOCK_STREAM, dir + "/removed")):
    s = socket.socket(socket.AF_UNIX, kind)
    s.bind(name)
    os.chmod(name, 0o777)
    s.listen(5)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, len(listeners) % 2)
    s.setblocking(False)
    listeners.append(s)

def client(listener, *said, uid=0, end=None, name=None):
    """One that has connected as a user, and has said something."""
    os.seteuid(uid)
    c = socket.socket(socket.AF_UNIX, listener.type)
    if name:
        c.bind(name)
    c.setblocking(False)
    c.connect(listener.getsockname())
    os.seteuid(0)
    for data in said:
        assert c.send(data) == len(data)
    if end is not None:
        c.shutdown(end)
    return c, said, uid, end, name

waiting = []
for s in listeners:
    own = [client(s), client(s, b"one", long, b"two"), client(s, b"said", end=socket.SHUT_WR), client(s, end=socket.SHUT_WR),
        client(s, b"", b"last", uid=7, end=socket.SHUT_RDWR), client(s, b"named", name=dir + "/client%d" % len(waiting))]
    waiting.append((s, own))
os.unlink(dir + "/removed")
os.chmod(dir + "/stream", 0o700)  # the user could not connect now
room = waiting[0][1][1][0].getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)

def verify():
    for s, own in waiting:
        for number, (c, said, uid, end, name) in enumerate(own):
            a, who = s.accept()
            a.setblocking(False)
            what = "%d at %s: " % (number, s.getsockname())
            assert a.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED) == s.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED), what
            a.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            assert who == (name or ""), (what, who, name)
            pid, by, _ = struct.unpack("3i", a.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
            assert (pid, by) == (os.getpid(), uid), (what, pid, by)
            if s.type == socket.SOCK_STREAM:
                said = [b"".join(said)] if said else []
            for data in said:
                got, told, _, _ = a.recvmsg(1 << 20, 100)
                assert got == data, (what, got[:10], len(got))
                if data:
                    assert struct.unpack("3i", told[0][2])[0] == os.getpid(), (what, told)
            try:
                more = a.recv(100)
            except BlockingIOError:
                more = None
            assert more == (None if end is None else b""), (what, more)
            if end != socket.SHUT_RDWR:
                a.send(b"answer")
                assert c.recv(100) == b"answer", what
            if end is None:
                c.send(b"on")
                assert a.recv(100) == b"on", what
        try:
            s.accept()
            raise Exception("one more waits")
        except BlockingIOError:
            pass
    assert waiting[0][1][1][0].getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) == room
`

const passedProgram = `
import os, select, socket, sys

dir = sys.argv[1]
kinds = socket.SOCK_STREAM, socket.SOCK_SEQPACKET, socket.SOCK_DGRAM
ways = [socket.socketpair(type=kind) for kind in kinds]
ends = []

def file(content):
    fd = os.memfd_create("m")
    os.write(fd, content)
    return fd

for way_in, _ in ways:
    for kind in kinds:
        end, other = socket.socketpair(type=kind)
        end.send(b"before")
        fd = file(b"in it")
        socket.send_fds(end, [b"file"], [fd])
        os.close(fd)
        other.send(b"back")
        socket.send_fds(way_in, [b"end"], [other.fileno()])
        other.close()
        ends.append(end)
    lone, other = socket.socketpair()
    lone.send(b"last words")
    lone.close()
    socket.send_fds(way_in, [b"lone"], [other.fileno()])
    other.close()
    both = socket.socketpair()
    both[0].send(b"to itself")
    socket.send_fds(way_in, [b"both"], [s.fileno() for s in both])
    for s in both:
        s.close()

# It watches what has its number, what has another one by now, and what has a number that others have.
watched = [socket.socketpair() for _ in range(3)]
watch = select.epoll()
gone = [os.dup(watched[i][0].fileno()) for i in (1, 2)]
for fd in watched[0][0].fileno(), *gone:
    watch.register(fd, select.EPOLLIN)
known = {watched[0][0].fileno(): 0, gone[0]: 1, gone[1]: 2}
os.dup2(0, gone[0])
os.close(gone[1])
socket.send_fds(ways[0][0], [b"watch"], [watch.fileno()])
watch.close()

def numbers():
    return [(fd, os.path.samestat(os.fstat(int(fd)), os.fstat(0))) for fd in os.listdir("/proc/self/fd") if os.path.exists("/proc/self/fd/" + fd)]

before = numbers()

def take(s, count=1, size=6):
    data, fds, _, _ = socket.recv_fds(s, size, count)
    return data, [fd for fd in fds]

def verify():
    left = iter(ends)
    assert numbers() == before, (numbers(), before)
    for _, way_out in ways:
        for kind in kinds:
            end = next(left)
            data, [fd] = take(way_out)
            other = socket.socket(fileno=fd)
            assert (data, other.type) == (b"end", kind), (data, other)
            assert take(other) == (b"before", []), kind
            data, [fd] = take(other)
            assert (data, os.pread(fd, 100, 0)) == (b"file", b"in it"), data
            assert end.recv(100) == b"back"
            end.send(b"on")
            other.send(b"and on")
            assert (other.recv(100), end.recv(100)) == (b"on", b"and on")
        data, [fd] = take(way_out)
        lone = socket.socket(fileno=fd)
        assert (data, lone.recv(100), lone.recv(100)) == (b"lone", b"last words", b""), data
        data, fds = take(way_out, 2)
        one, other = [socket.socket(fileno=fd) for fd in fds]
        one.send(b", too")
        assert (data, other.recv(100)) == (b"both", b"to itself, too"), data
    data, [fd] = take(ways[0][1])
    watch = select.epoll.fromfd(fd)
    for i, (_, end) in enumerate(watched):
        end.send(b"x")
        assert [known[fd] for fd, _ in watch.poll(0)] == [i], (i, known, watch.poll(0))
        watched[i][0].recv(1)
`

const verifyProgram = `
import time, traceback

def say(name, what):
    with open(dir + "/" + name + ".tmp", "w") as f: f.write(what)
    os.rename(dir + "/" + name + ".tmp", dir + "/" + name)
say("ready", "")
while not os.path.exists(dir + "/check"):
    time.sleep(0.01)
try:
    verify()
    said = "ok"
except BaseException:
    said = traceback.format_exc()
say("result", said)
time.sleep(1000)
`
