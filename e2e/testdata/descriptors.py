"""Has descriptors of one kind, and checks them after each move, as kinds.py does.

Usage: descriptors.py ASK KIND
"""
import sys

sys.dont_write_bytecode = True

import ctypes, errno, fcntl, os, re, select, signal, socket, struct, termios, threading, time
from kinds import events, libc, must, run, same

top = os.path.dirname(os.path.abspath(sys.argv[1]))


def link(fd):
    return os.readlink("/proc/self/fd/%d" % fd)


def told(fd, name):
    """A line of fdinfo."""
    with open("/proc/self/fdinfo/%d" % fd) as f:
        return next(line.split(":", 1)[1].strip() for line in f if line.startswith(name + ":"))


def failing(code, call, *args):
    try:
        got = call(*args)
    except OSError as e:
        same(errno.errorcode[e.errno], errno.errorcode[code])
    else:
        raise AssertionError("%r instead of %s" % (got, errno.errorcode[code]))


def namespaces():
    """The host's own namespaces, and the one that the process's clocks are from."""
    names = "net", "uts", "ipc", "mnt", "time"
    fds = [os.open("/proc/self/ns/" + name, os.O_RDONLY) for name in names]
    while True:
        yield
        same([link(fd) for fd in fds], [os.readlink("/proc/self/ns/" + name) for name in names])
        must(libc.setns(fds[1], 0x04000000))  # CLONE_NEWUTS


def leases():
    """A lease: the program is told before somebody else opens the file for writing, and by which descriptor."""
    path = top + "/leased"
    open(path, "w").close()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    signals = must(libc.syscall(289, -1, struct.pack("Q", 1 << (signal.SIGUSR1 - 1)), 8, os.O_NONBLOCK))  # signalfd4
    fd = os.open(path, os.O_RDONLY)
    while True:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(fd, 10, signal.SIGUSR1)  # F_SETSIG, which ends with a lease
        yield
        same(fcntl.fcntl(fd, fcntl.F_GETLEASE), fcntl.F_RDLCK)
        failing(errno.EAGAIN, os.read, signals, 128)
        failing(errno.EAGAIN, os.open, path, os.O_WRONLY | os.O_NONBLOCK)
        info = os.read(signals, 128)
        same((info[0], struct.unpack_from("i", info, 20)[0]), (signal.SIGUSR1, fd))
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)


def clock():
    """Timers of the clock of the day, which expire when it says so, and tell when somebody sets it."""
    def step(seconds, microseconds):  # clock_adjtime(2) with ADJ_SETOFFSET; a microsecond is in nobody's way
        raw = ctypes.create_string_buffer(208)
        struct.pack_into("I", raw, 0, 0x100)
        struct.pack_into("qq", raw, 72, seconds, microseconds)
        must(libc.clock_adjtime(0, raw))

    def left(fd):
        raw = ctypes.create_string_buffer(32)
        must(libc.timerfd_gettime(fd, raw))
        interval, nanoseconds, seconds, rest = struct.unpack("qqqq", raw.raw)
        return interval, seconds * 10**9 + rest

    until = int(time.time()) + 5000
    absolute, cancel = 1, 2
    wanted = {}
    for clock in 0, 8:  # CLOCK_REALTIME, CLOCK_REALTIME_ALARM
        for flags, interval, at in (absolute, 0, until), (absolute, 7, until), (absolute | cancel, 0, until), (absolute | cancel, 0, 2**63 - 1), (absolute | cancel, 0, 0), (0, 0, 5000):
            fd = must(libc.timerfd_create(clock, os.O_NONBLOCK))
            wanted[fd] = flags, interval, at
    while True:
        for fd, (flags, interval, at) in wanted.items():
            must(libc.timerfd_settime(fd, flags, struct.pack("qqqq", interval, 0, at, 0), None))
        yield
        for fd, (flags, interval, at) in wanted.items():
            same((told(fd, "settime flags"), told(fd, "ticks")), ("0%o" % flags, "0"))
            before = time.time_ns()
            got, ns = left(fd)
            same(got, interval)
            if flags & absolute and 0 < at < 2**60:  # never early, and later only by what a busy machine takes to read it
                late = [now + ns - at * 10**9 for now in (before, time.time_ns())]
                assert late[0] < 10**8 and late[1] >= 0, late
            elif at:
                assert ns > 4 * 10**12, ns
            else:
                same(ns, 0)
        for way in (0, 1), (-1, 999999):
            step(*way)
            for fd, (flags, _, _) in wanted.items():
                failing(errno.ECANCELED if flags & cancel else errno.EAGAIN, os.read, fd, 8)


def watches():
    """inotify with events of all kinds that the program has not read: they are those that a twin has got, and told at once."""

    def read(fd):
        data, cookies, all = os.read(fd, 1 << 16), {0: 0}, []
        while data:
            number, mask, cookie, length = struct.unpack_from("iIII", data)
            all.append((number, hex(mask), cookies.setdefault(cookie, len(cookies)), data[16 : 16 + length].rstrip(b"\0")))
            data = data[16 + length :]
        return all

    fd, twin = both = [must(libc.inotify_init1(os.O_NONBLOCK)) for _ in range(2)]
    watch = lambda path: [must(libc.inotify_add_watch(one, path.encode(), 0xFFF)) for one in both]
    for n in range(1, 21):
        os.mkdir(f"{top}/{n}"), watch(f"{top}/{n}")
    while True:
        a, b, outside = top + "/11/a file with a longer name", top + "/20/b", top + "/outside"
        with open(a, "w+b", 0) as f:
            watch(a), f.write(b"x"), os.pread(f.fileno(), 1, 0)
        open(a).close(), os.chmod(a, 0o600), os.rename(a, b), os.rename(b, outside), os.rename(outside, a), os.remove(a)
        os.mkdir(a), watch(a), os.listdir(a), os.rename(a, a + "2"), os.rmdir(a + "2")
        want = read(twin)
        same(({11, 20} <= {e[0] for e in want}, len(want) > 30), (True, True))
        yield
        same(read(fd), want)


def marks():
    """fanotify: a directory of which one file is ignored, a mount and a file system."""
    os.mkdir(top + "/marked"), open(top + "/marked/ignored", "w").close()
    fd = must(libc.fanotify_init(3, os.O_RDONLY))  # FAN_CLOEXEC, FAN_NONBLOCK
    mark = lambda flags, mask, path: must(libc.fanotify_mark(fd, 1 | flags, ctypes.c_uint64(mask), -100, path.encode()))
    mark(0, 0x08000008, top + "/marked"), mark(0x60, 8, top + "/marked/ignored")  # FAN_CLOSE_WRITE
    mark(0x10, 0x1000, "/dev"), mark(0x100, 0x1000, "/dev")  # FAN_OPEN_EXEC
    lines = lambda: sorted(re.sub(r"(mnt_id|sdev):\w+", r"\1", line) for line in open(f"/proc/self/fdinfo/{fd}") if line.startswith("fanotify"))
    before = lines()
    while True:
        yield
        same(lines(), before)
        for name in "ignored", "heard":
            open(f"{top}/marked/{name}", "w").close()
        mask, file, pid = struct.unpack("8xQii", os.read(fd, 1000))
        same((mask, link(file), pid), (8, top + "/marked/heard", os.getpid())), os.close(file)


def overflown():
    """inotify with more unread events than go along: after a move the program is told that it has missed some."""
    watched = top + "/watched"
    os.mkdir(watched), open(watched + ".file", "w").close()
    fd = must(libc.inotify_init1(os.O_NONBLOCK))
    number = must(libc.inotify_add_watch(fd, watched.encode(), 0x100))  # IN_CREATE
    for n in range(100):
        for name in ("one", "two") * 2100:
            os.link(watched + ".file", f"{watched}/{name}"), os.remove(f"{watched}/{name}")
        clocks = os.readlink("/proc/self/ns/time")  # others after each move
        yield
        if clocks != os.readlink("/proc/self/ns/time"):
            same(struct.unpack("iIII", os.read(fd, 1000)), (-1, 0x4000, 0, 0))  # IN_Q_OVERFLOW
        else:
            same(len(os.read(fd, 1 << 20)), 4200 * 32)
        failing(errno.EAGAIN, os.read, fd, 1000)
        open("%s/three %d" % (watched, n), "w").close()
        same(struct.unpack_from("iI", os.read(fd, 1000)), (number, 0x100))


def owners():
    """Who gets the signals of a descriptor: the process, a thread, a process group; and in whose name."""
    signals = [signal.SIGRTMIN + n for n in range(3)]
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    ready, end = threading.Event(), threading.Event()
    thread = threading.Thread(target=lambda: (ready.set(), end.wait()), daemon=True)
    thread.start()
    ready.wait()
    pairs = []
    for number, owner in zip(signals, ((0, thread.native_id), (1, os.getpid()), (2, os.getpgrp()))):  # F_OWNER_TID, _PID, _PGRP
        a, b = socket.socketpair()
        os.seteuid(1000 + owner[0])
        fcntl.fcntl(a, 15, struct.pack("ii", *owner))  # F_SETOWN_EX
        os.seteuid(0)
        fcntl.fcntl(a, 10, number)  # F_SETSIG
        fcntl.fcntl(a, fcntl.F_SETFL, os.O_ASYNC)
        pairs.append((a, b, owner, number))

    def pending(task):
        with open("/proc/self/task/%d/status" % task) as f:
            words = dict(line.split(":", 1) for line in f)
        return int(words["SigPnd"], 16), int(words["ShdPnd"], 16)

    while True:
        yield
        for a, b, owner, number in pairs:
            same((struct.unpack("ii", fcntl.fcntl(a, 16, bytes(8))), fcntl.fcntl(a, 11)), (owner, number))  # F_GETOWN_EX, F_GETSIG
            same(struct.unpack("II", fcntl.fcntl(a, 17, bytes(8))), (0, 1000 + owner[0]))  # F_GETOWNER_UIDS
        same(pending(thread.native_id), (0, 0))
        pairs[0][1].send(b"x")
        same(pending(thread.native_id), (1 << (signals[0] - 1), 0))
        for a, b, _, number in pairs[1:]:
            b.send(b"x")
            same(signal.sigwait([number]), number)
        for a, b, _, _ in pairs:
            a.recv(1)
        end.set(), thread.join()  # and with it what was pending for it
        end.clear(), ready.clear()
        thread = threading.Thread(target=lambda: (ready.set(), end.wait()), daemon=True)
        thread.start()
        ready.wait()
        a, b, _, number = pairs[0]
        os.seteuid(1000)
        fcntl.fcntl(a, 15, struct.pack("ii", 0, thread.native_id))
        os.seteuid(0)
        pairs[0] = a, b, (0, thread.native_id), number


def removed():
    """Files and directories that were removed or renamed, or that have never had a name."""
    os.makedirs(top + "/above/below"), os.chmod(top + "/above/below", 0o2750), os.chown(top + "/above/below", 12, 34)
    directory, path = (os.open(top + "/above/below", flags) for flags in (os.O_RDONLY, os.O_PATH))
    inside = os.open(top + "/above/below/file", os.O_RDWR | os.O_CREAT)
    os.write(inside, b"content")
    shown = os.open(top + "/above/below/file", os.O_PATH)
    os.chdir(top + "/above/below")
    os.unlink("file"), os.rmdir(top + "/above/below"), os.rmdir(top + "/above")
    renamed = os.open(top + "/old", os.O_RDWR | os.O_CREAT)
    os.mkdir(top + "/old directory")
    moved = os.open(top + "/old directory", os.O_RDONLY)
    os.rename(top + "/old", top + "/new"), os.rename(top + "/old directory", top + "/new directory")
    for n in range(100):
        nameless = os.open(top, os.O_TMPFILE | os.O_RDWR, 0o640)
        os.write(nameless, b"round %d" % n)
        yield
        states = [os.stat("/proc/self/fd/%d" % directory), os.stat("/proc/self/fd/%d" % path), os.stat("/proc/self/cwd")]
        same([(s.st_mode, s.st_uid, s.st_gid, s.st_nlink, s.st_ino) for s in states], [(0o42750, 12, 34, 0, states[0].st_ino)] * 3)
        failing(errno.ENOENT, os.getcwd)
        failing(errno.ENOENT, os.open, "file", os.O_CREAT | os.O_RDWR)
        same((os.listdir(moved), link(moved), link(renamed)), ([], top + "/new directory", top + "/new"))
        same((os.pread(inside, 100, 0), os.fstat(inside).st_nlink, os.path.samestat(os.fstat(inside), os.stat("/proc/self/fd/%d" % shown))), (b"content", 0, True))
        failing(errno.EBADF, os.read, shown, 1)
        name = "%s/named %d" % (top, n)
        must(libc.linkat(-100, b"/proc/self/fd/%d" % nameless, -100, name.encode(), 0x400))  # AT_SYMLINK_FOLLOW
        with open(name) as f:
            same((f.read(), os.stat(name).st_mode, os.lseek(nameless, 0, 1)), ("round %d" % n, 0o100640, len("round %d" % n)))
        os.close(nameless)


def hungup():
    """A terminal that is no more."""
    master, slave = os.openpty()
    again = os.open(os.ttyname(slave), os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK)
    os.close(master)
    while True:
        yield
        for fd in slave, again:
            same((os.isatty(fd), os.read(fd, 10), events(fd) & select.POLLHUP), (False, b"", select.POLLHUP))
        failing(errno.EIO, os.write, slave, b"x")
        same((os.get_blocking(slave), os.get_blocking(again), link(slave)[:9]), (True, False, "/dev/pts/"))


def tty():
    """The controlling terminal, as it is called for everybody."""
    master, slave = os.openpty()
    fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
    own = os.open("/dev/tty", os.O_RDWR)
    again = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    for n in range(100):
        yield
        same([link(fd) for fd in (own, again)], ["/dev/tty"] * 2)
        same((os.fstat(own).st_rdev, os.tcgetpgrp(own), os.get_blocking(own), os.get_blocking(again)), (os.makedev(5, 0), os.getpid(), True, False))
        os.write(own, b"out %d" % n)
        same(os.read(master, 100), b"out %d" % n)
        os.write(master, b"in %d\n" % n)
        same((os.read(again, 100), os.read(master, 100)), (b"in %d\n" % n, b"in %d\r\n" % n))  # and its echo


def epolls():
    """Sets in sets, and what they watch by numbers that are closed, or others', or another process's alone."""
    inner, middle, outer = (select.epoll() for _ in range(3))
    r, w = os.pipe()
    inner.register(r, select.EPOLLIN), middle.register(inner, select.EPOLLIN), outer.register(middle, select.EPOLLIN)
    duplicate = os.dup(r)
    outer.register(duplicate, select.EPOLLIN)
    os.close(duplicate)  # the number is free
    a, b = socket.socketpair()
    number = os.dup(a.fileno())
    outer.register(number, select.EPOLLIN)
    os.dup2(w, number)  # another file has it
    # Of these the child alone has what is watched.
    theirs, ours = socket.socketpair()
    outer.register(theirs, select.EPOLLIN)
    child = os.fork()
    if child == 0:
        libc.prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
        theirs.set_inheritable(True)
        os.execvp("sleep", ["sleep", "100000"])
    closed = theirs.fileno()
    theirs.close()
    # What was reported once is not again, whatever happens, until the program says so.
    once, other = socket.socketpair()
    silent, end = os.pipe()
    for fd in once.fileno(), silent:
        outer.register(fd, select.EPOLLIN | select.EPOLLONESHOT)
    other.send(b"x"), os.write(end, b"x")
    same(sorted(outer.poll(0)), sorted([(once.fileno(), select.EPOLLIN), (silent, select.EPOLLIN)]))
    os.read(silent, 1)
    while True:
        yield
        same(outer.poll(0), [])
        os.write(w, b"x"), b.send(b"x"), ours.send(b"x")
        same(sorted(outer.poll(0)), sorted([(fd, select.EPOLLIN) for fd in (middle.fileno(), duplicate, number, closed)]))
        same((inner.poll(0), middle.poll(0)), ([(r, select.EPOLLIN)], [(inner.fileno(), select.EPOLLIN)]))
        os.read(r, 1), a.recv(1)
        # Nobody but the child can read that.
        fd = must(libc.syscall(438, os.pidfd_open(child), closed, 0))  # pidfd_getfd
        same(os.read(fd, 1), b"x")
        os.close(fd)
        other.shutdown(socket.SHUT_RDWR)
        same(outer.poll(0), [])
        outer.modify(once, select.EPOLLIN | select.EPOLLONESHOT)
        same(outer.poll(0), [(once.fileno(), select.EPOLLIN | select.EPOLLHUP)])


def pipes():
    """Pipes of several sizes, written in packets and not, and how long what is written to files stays."""
    packets, plain = os.pipe2(os.O_DIRECT | os.O_NONBLOCK), os.pipe()
    fcntl.fcntl(packets[0], fcntl.F_SETPIPE_SZ, 1 << 18), fcntl.fcntl(plain[1], fcntl.F_SETPIPE_SZ, 4096)
    files = os.open(top + "/hinted", os.O_RDWR | os.O_CREAT), os.memfd_create("hinted")
    for hint, fd in enumerate(files, 3):
        fcntl.fcntl(fd, 1036, struct.pack("Q", hint))  # F_SET_RW_HINT
    for n in range(100):
        for size in 1, 4096, 100:
            os.write(packets[1], b"%d" % (n % 10) * size)
        os.write(plain[1], b"a" * 1000), os.write(plain[1], b"b" * 3096)
        yield
        same([len(os.read(packets[0], 10000)) for _ in range(3)], [1, 4096, 100])
        failing(errno.EAGAIN, os.read, packets[0], 1)
        same(os.read(plain[0], 10000), b"a" * 1000 + b"b" * 3096)
        same([fcntl.fcntl(fd, fcntl.F_GETPIPE_SZ) for fd in (packets[1], plain[0])], [1 << 18, 4096])
        same([struct.unpack("Q", fcntl.fcntl(fd, 1035, bytes(8)))[0] for fd in files], [3, 4])  # F_GET_RW_HINT


def threads():
    """pidfds of threads: one that lives, and one that has ended (Linux 6.9); and how processes have ended that are gone (6.15)."""
    def ending(fd):
        raw = ctypes.create_string_buffer(struct.pack("Q", 8), 64)  # PIDFD_GET_INFO of PIDFD_INFO_EXIT
        must(libc.ioctl(fd, ctypes.c_ulong(0xC040FF0B), raw))
        return struct.unpack_from("Q", raw.raw)[0] & 8, struct.unpack_from("i", raw.raw, 60)[0]

    statuses, ended = (7 << 8, signal.SIGTERM, signal.SIGKILL), []
    for status in statuses:
        child = os.fork()
        if child == 0:
            os._exit(status >> 8) if status > 255 else signal.pause()
        ended.append(os.pidfd_open(child))
        if status < 255:
            os.kill(child, status)
        os.waitpid(child, 0)
    end, gone = threading.Event(), threading.Event()
    ids = []
    for event in end, gone:
        thread = threading.Thread(target=event.wait, daemon=True)
        thread.start()
        ids.append(thread.native_id)
    own = os.pidfd_open(os.getpid())
    living, dead = (os.pidfd_open(id, 0o200) for id in ids)  # PIDFD_THREAD
    gone.set(), thread.join()
    while not events(dead):
        time.sleep(0.001)
    while True:
        yield
        same([events(fd) & select.POLLIN for fd in (own, living, dead)], [0, 0, select.POLLIN])
        same([told(fd, "Pid") for fd in (own, living, dead)], [str(os.getpid()), str(ids[0]), "-1"])
        same([fcntl.fcntl(fd, fcntl.F_GETFL) & 0o200 for fd in (own, living, dead)], [0, 0o200, 0o200])
        same([ending(fd) for fd in ended], [(8, status) for status in statuses])


def steered():
    """Sockets of a port, among which a program chooses by their numbers: these are not in the order of the descriptors."""
    program = ctypes.create_string_buffer(struct.pack("HBBiHBBi", 0x30, 0, 0, -0x100000 + 8, 0x16, 0, 0, 0))  # the packet's TTL
    groups = {kind: [socket.socket(type=kind) for _ in range(4)][::-1] for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)}
    for kind, group in groups.items():
        for s in group:
            s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1), s.bind(("127.0.0.1", 7180))
            kind == socket.SOCK_DGRAM or s.listen()
        group[0].setsockopt(socket.SOL_SOCKET, 51, struct.pack("H6xQ", 2, ctypes.addressof(program)))  # SO_ATTACH_REUSEPORT_CBPF
        group[0].setsockopt(socket.SOL_SOCKET, 44, 1)  # SO_LOCK_FILTER
    while True:
        yield
        for kind, group in groups.items():
            for number in (1, 2, 3) * 3:
                with socket.socket(type=kind) as client:
                    client.setsockopt(socket.SOL_IP, socket.IP_TTL, number), client.connect(("127.0.0.1", 7180)), client.send(b"x")
                    same(select.select(group, [], [], 10)[0], [group[number]])
                    group[number].recv(1) if kind == socket.SOCK_DGRAM else group[number].accept()[0].close()


run(globals())
