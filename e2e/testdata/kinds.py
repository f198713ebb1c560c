"""Has one kind of kernel state, and checks it after each move.

Usage: kinds.py ASK KIND

Each kind is a generator: it sets the state up, and at each further step checks what has become of it.
"""
import array, ctypes, errno, fcntl, json, os, select, signal, socket, stat, struct, sys, termios, time, traceback, tty

libc = ctypes.CDLL(None, use_errno=True)


def must(result):
    if result == -1:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def same(got, want):
    if got != want:
        raise AssertionError(f"{got!r} instead of {want!r}")


def session(terminal):
    return struct.unpack("i", fcntl.ioctl(terminal, 0x5429, bytes(4)))[0]  # TIOCGSID


def events(fd):
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return dict(poll.poll(0)).get(fd, 0)


def fifo():
    """Named pipes: of a reader and a writer, with content, of both at once, and without another end."""
    both, alone, left = ("/srv/local/" + name for name in ("both", "alone", "left"))
    r, w = os.open(both, os.O_RDONLY | os.O_NONBLOCK), os.open(both, os.O_WRONLY | os.O_NONBLOCK)
    os.set_blocking(w, True)
    fcntl.fcntl(w, fcntl.F_SETPIPE_SZ, 1 << 17)
    own = os.open(alone, os.O_RDWR)
    nobody = os.open(left, os.O_RDONLY | os.O_NONBLOCK)
    ends = os.pipe()
    again = os.open("/proc/self/fd/%d" % ends[0], os.O_RDWR)
    for n in range(100):
        text = b"content %d" % n
        os.write(w, text * 1000), os.write(own, text), os.write(again, text)
        same(events(nobody), 0)
        yield
        same(os.read(r, 1 << 17), text * 1000)
        same([os.get_blocking(r), os.get_blocking(w), fcntl.fcntl(r, fcntl.F_GETPIPE_SZ)], [False, True, 1 << 17])
        same((os.read(own, 100), os.read(again, 100)), (text, text))
        same([os.readlink("/proc/self/fd/%d" % fd) for fd in (r, own, nobody)], [both, alone, left])
        same(events(nobody), 0)
        other = os.open(left, os.O_WRONLY)
        os.write(other, b"last")
        os.close(other)
        yield
        same((events(nobody), os.read(nobody, 100), events(nobody), os.read(nobody, 1)), (select.POLLIN | select.POLLHUP, b"last", select.POLLHUP, b""))
        yield
        same(events(nobody), select.POLLHUP)
        os.close(nobody)
        nobody = os.open(left, os.O_RDONLY | os.O_NONBLOCK)


def terminal():
    """Both ends of pseudo-terminals: settings, size, modes, and what waits at each end."""
    skipped = os.openpty()
    master, slave = os.openpty()
    os.close(skipped[0]), os.close(skipped[1])  # its number is free then
    name = os.ttyname(slave)
    os.chmod(name, 0o640), os.chown(name, 12, 34)
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("4H", 33, 77, 11, 22))
    settings = termios.tcgetattr(slave)
    settings[3] &= ~termios.ECHO
    settings[6][termios.VEOL], settings[6][termios.VINTR] = b";", b"\x05"
    termios.tcsetattr(slave, termios.TCSANOW, settings)
    raw, raw_slave = os.openpty()
    tty.setraw(raw_slave)
    os.set_blocking(raw_slave, False), os.set_blocking(raw, False)
    lone, gone = os.openpty()
    os.write(gone, b"last words"), os.close(gone)
    unopened = os.open("/dev/ptmx", os.O_RDWR | os.O_NOCTTY)
    fcntl.ioctl(raw, termios.TIOCPKT, struct.pack("i", 1))
    fcntl.ioctl(raw_slave, termios.TIOCEXCL)

    def fill(fd, n):
        sent = b""
        while True:
            piece = b"%d of %d, " % (len(sent), n)
            try:
                wrote = os.write(fd, piece)
            except BlockingIOError:
                return sent
            sent += piece[:wrote]

    def drain(fd, packets):
        got = b""
        while True:
            try:
                piece = os.read(fd, 1 << 16)
            except BlockingIOError:
                return got
            if packets:
                same(piece[:1], b"\0")
            got += piece[packets:]

    for n in range(100):
        os.write(master, b"line %d\nended;by\x16\nquoted\n\x04half\x04a line" % n)
        os.write(slave, b"out %d\n" % n)
        to_raw, from_raw = fill(raw, n), fill(raw_slave, n)
        assert len(to_raw) > 4096 and len(from_raw) > 4096
        yield
        same((os.ttyname(slave), os.stat(name).st_mode, os.stat(name).st_uid, os.stat(name).st_gid), (name, stat.S_IFCHR | 0o640, 12, 34))
        same(fcntl.ioctl(slave, termios.TIOCGWINSZ, bytes(8)), struct.pack("4H", 33, 77, 11, 22))
        same(termios.tcgetattr(slave), settings)
        os.write(master, b"\x7fe goes on\n")
        lines = []
        while not lines or not lines[-1].endswith(b"goes on\n"):
            lines.append(os.read(slave, 100))
        same(lines, [b"line %d\n" % n, b"ended;", b"by\nquoted\n", b"", b"half", b"a line goes on\n"])
        same(os.read(master, 100), b"out %d\r\n" % n)
        got = b""
        while len(got) < len(to_raw):
            got += drain(raw_slave, 0)
        same(got, to_raw)
        got = b""
        while len(got) < len(from_raw):
            got += drain(raw, 1)
        same(got, from_raw)
        same([struct.unpack("i", fcntl.ioctl(fd, 0x80045440, bytes(4)))[0] for fd in (raw_slave, raw, slave)], [1, 0, 0])  # TIOCGEXCL
        if n == 0:
            same(os.read(lone, 100), b"last words")
        try:
            same(os.read(lone, 1), None)
        except OSError as e:
            same(e.errno, errno.EIO)
        same(events(unopened), 0)


def controlling():
    """The controlling terminal of a session whose leader has both ends of it, and output that ^S has stopped."""
    master, slave = os.openpty()
    fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
    heard = []
    for number in (signal.SIGINT, signal.SIGWINCH):
        signal.signal(number, lambda n, _: heard.append(n))
    own = os.open("/dev/pts/%d" % struct.unpack("i", fcntl.ioctl(master, 0x80045430, bytes(4))), os.O_RDWR)  # TIOCGPTN
    for n in range(100):
        os.write(master, b"\x13")  # ^S
        yield
        with open("/dev/tty") as its:
            same((os.tcgetpgrp(its.fileno()), session(slave)), (os.getpid(), os.getpid()))
        os.set_blocking(slave, False)
        try:
            same(os.write(slave, b"stopped"), None)
        except BlockingIOError:
            pass
        os.set_blocking(slave, True)
        os.write(master, b"\x11")  # ^Q
        same(os.write(own, b"goes on"), 7)
        same(os.read(master, 100), b"goes on")
        os.write(master, b"\x03")  # ^C
        fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("4H", n + 1, 1, 0, 0))
        while sorted(heard) != [signal.SIGINT, signal.SIGWINCH]:
            time.sleep(0.001)
        heard.clear()
        same(os.read(master, 100), b"^C")
        termios.tcflow(slave, termios.TCOOFF)
        yield
        os.write(master, b"\x11")
        os.set_blocking(slave, False)
        try:
            same(os.write(slave, b"still stopped"), None)
        except BlockingIOError:
            pass
        os.set_blocking(slave, True)
        termios.tcflow(slave, termios.TCOON)
        os.write(slave, b"on")
        same(os.read(master, 100), b"on")


def segment():
    """System V shared memory: attached twice and in parts, and some that goes with who has it."""
    libc.shmat.restype = ctypes.c_void_p
    key, size = 0x70616775, 3 << 20

    def attach(id, flags=0):
        return must(ctypes.c_ssize_t(libc.shmat(id, None, flags)).value)

    def status(id):  # struct shmid64_ds
        raw = ctypes.create_string_buffer(112)
        must(libc.shmctl(id, 2, raw))
        key, uid, gid, _, _, mode = struct.unpack_from("iIIIII", raw.raw)
        return key, uid, gid, mode, struct.unpack_from("Q", raw.raw, 48)[0], struct.unpack_from("Q", raw.raw, 88)[0]

    other = must(libc.shmget(0, 5000, 0o600))
    must(libc.shmctl(other, 0, None))
    id = must(libc.shmget(key, size + 100, 0o1640))
    raw = ctypes.create_string_buffer(struct.pack("iIIIII", 0, 12, 34, 0, 0, 0o640), 112)
    must(libc.shmctl(id, 1, raw))
    write, read = attach(id), attach(id, 0o10000)
    part = attach(id)
    must(libc.munmap(ctypes.c_void_p(part), 1 << 20))
    must(libc.munmap(ctypes.c_void_p(part + (2 << 20)), (1 << 20) + 4096))
    going = must(libc.shmget(0, 5000, 0o1600))
    gone = attach(going)
    must(libc.shmctl(going, 0, None))
    for n in range(100):
        text = b"round %d" % n
        ctypes.memmove(write + (1 << 20), text, len(text))
        ctypes.memmove(write + size, text, len(text))
        ctypes.memmove(gone + 4096, text, len(text))
        before = status(id), status(going)
        yield
        same((status(id), status(going)), before)
        same(before[0], (key, 12, 34, 0o640, size + 100, 3))
        same((must(libc.shmget(key, 0, 0)), libc.shmget(key, 1, 0o3000)), (id, -1))
        same([ctypes.string_at(at, len(text)) for at in (write + (1 << 20), read + size, part + (1 << 20), gone + 4096)], [text] * 4)
        must(libc.shmdt(ctypes.c_void_p(read)))
        same(status(id)[5], 2)
        read = attach(id, 0o10000)


class Helper:
    """A child that does what it is told, one call at a time, and tells what came of it."""

    ends = set()  # of pipes to others, which they are not to keep open for each other

    def __init__(self):
        (orders, self.orders), (self.answers, answers) = os.pipe(), os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            for fd in self.ends | {self.orders, self.answers}:
                os.close(fd)
            while order := os.read(orders, 1000):
                try:
                    answer = eval(order.decode(), globals())
                except Exception as e:
                    answer = repr(e)
                os.write(answers, repr(answer).encode())
            os._exit(0)
        os.close(orders), os.close(answers)
        self.ends.update((self.orders, self.answers))

    def begin(self, order):
        os.write(self.orders, order.encode())

    def end(self):
        return eval(os.read(self.answers, 1 << 16).decode())

    def do(self, order):
        self.begin(order)
        return self.end()

    def asleep(self, *calls):  # in one of these system calls
        while True:
            with open("/proc/%d/syscall" % self.pid) as f:
                if f.read().split()[0] in map(str, calls):
                    return
            time.sleep(0.001)

    def leave(self):
        for fd in (self.orders, self.answers):
            os.close(fd), self.ends.remove(fd)
        os.waitpid(self.pid, 0)


UNDO, NOWAIT = 0x1000, 0x800


def semop(id, *operations):
    return must(libc.semop(id, b"".join(struct.pack("3h", *o) for o in operations), len(operations)))


def system_v(control, id, *args):
    """The status of an object: struct ipc64_perm, and what is behind it."""
    raw = ctypes.create_string_buffer(200)
    must(control(id, *args, 2, raw))
    return struct.unpack_from("iIIIII", raw.raw), struct.unpack_from("10Q", raw.raw, 48)


def semaphores():
    """System V semaphores: values, who has used each last, what is undone when processes end, and who waits."""
    key, count = 0x70616773, 300

    def look(id, count):
        values = (ctypes.c_ushort * count)()
        must(libc.semctl(id, 0, 13, values))  # GETALL
        (permissions, (operated, _, _, _, nsems, *_)) = system_v(libc.semctl, id, 0)
        return list(values), [must(libc.semctl(id, n, 11)) for n in range(count)], permissions, operated > 0, nsems  # GETPID

    set, fresh = must(libc.semget(key, count, 0o1600)), must(libc.semget(0, 3, 0o1600))
    must(libc.semctl(set, 0, 1, ctypes.create_string_buffer(struct.pack("iIIIII", 0, 12, 34, 0, 0, 0o640), 200)))
    must(libc.semctl(fresh, 1, 16, 7))  # SETVAL: no operation yet
    semop(set, (1, 5, UNDO)), semop(set, (2, 7, 0), (2, -3, UNDO))
    semop(set, (5, 30000, 0)), semop(set, (5, -30000, UNDO)), semop(set, (5, 20000, 0))  # neither fits on top of the other
    semop(set, (299, 32767, UNDO))
    parent = os.getpid()
    for n in range(100):
        helper, waiter = Helper(), Helper()
        helper.do(f"semop({set}, (1, 10, UNDO), (2, -1, UNDO))"), helper.do(f"semop({set}, (6, 3, 0))")
        semop(set, (1, -1, 0))
        waiter.begin(f"semop({set}, (7, -2, UNDO), (8, 1, 0))"), waiter.asleep(65, 220)
        before = look(set, count), look(fresh, 3)
        values, pids, permissions, operated, nsems = before[0]
        same((values[:9], values[299], permissions, operated, nsems), ([0, 14, 3, 0, 0, 20000, 3, 0, n], 32767, (key, 12, 34, 0, 0, 0o640), True, count))
        same((pids[1], pids[2], pids[6], pids[299], before[1][:2], before[1][3]), (parent, helper.pid, helper.pid, parent, ([0, 7, 0], [0, parent, 0]), False))
        yield
        same((look(set, count), look(fresh, 3)), before)
        same((must(libc.semget(key, 0, 0)), libc.semget(key, 1, 0o3000)), (set, -1))
        same(must(libc.semctl(set, 7, 14)), 1)  # GETNCNT
        semop(set, (7, 2, 0))
        same(waiter.end(), 0)
        helper.leave()
        same(look(set, count)[0][:9], [0, 4, 4, 0, 0, 20000, 3, 0, n + 1])
        waiter.leave()
        same(look(set, count)[0][7], 2)
        semop(set, (7, -2, 0)), semop(set, (6, -3, 0)), semop(set, (1, 1, 0)), semop(set, (8, 1, 0), (8, -1, 0))
    must(libc.semctl(set, 0, 0))


def receive(id, type=0, size=9000):
    raw = ctypes.create_string_buffer(size + 8)
    length = must(libc.msgrcv(id, raw, size, ctypes.c_long(type), NOWAIT if type != 99 else 0))
    return struct.unpack_from("q", raw.raw)[0], raw.raw[8:8 + length]


def messages():
    """System V message queues: messages with their types and order, who has used them last, and who waits."""
    key = 0x7061676D

    def send(id, type, text):
        must(libc.msgsnd(id, struct.pack("q", type) + text, len(text), NOWAIT))

    def look(id):
        permissions, (sent, received, _, held, number, room, last, *_) = system_v(libc.msgctl, id)
        return permissions, sent > 0, received > 0, held, number, room, last & 0xFFFFFFFF, last >> 32

    id, unread, unused = must(libc.msgget(key, 0o1600)), must(libc.msgget(0, 0o1622)), must(libc.msgget(0, 0o1600))
    send(id, 1, b"nothing")
    helper = Helper()
    helper.do(f"receive({id})")
    send(id, 3, b"kept")
    must(libc.msgctl(id, 1, ctypes.create_string_buffer(struct.pack("iIIIII24x6Q", 0, 12, 34, 0, 0, 0o640, 0, 0, 0, 0, 0, 16000), 200)))
    send(unread, 1, b"")
    reader = Helper()
    reader.begin(f"receive({unused}, 99)"), reader.asleep(70)
    for n in range(100):
        waiter = Helper()
        waiter.begin(f"receive({id}, 99)"), waiter.asleep(70)
        texts = [(2, b"%d" % n), (1, b""), (2, b"x" * 8192), (1 << 62, b"last %d" % n)]
        for type, text in texts:
            send(id, type, text)
        before = [look(q) for q in (id, unread, unused)]
        yield
        same([look(q) for q in (id, unread, unused)], before)
        same(before[0], ((key, 12, 34, 0, 0, 0o640), True, True, before[0][3], 5, 16000, os.getpid(), helper.pid))
        same((before[1][1:3], before[1][6:], before[2][1:3]), ((True, False), (os.getpid(), 0), (False, False)))
        same(must(libc.msgget(key, 0)), id)
        send(id, 99, b"for who waits")
        same(waiter.end(), (99, b"for who waits"))
        waiter.leave()
        same([receive(id, 2), receive(id, 2), receive(id, -1), receive(id, 1 << 62)], [texts[0], texts[2], texts[1], texts[3]])
        send(id, 5, b""), helper.do(f"receive({id}, 5)")
    must(libc.msgctl(id, 0, None))


def posix():
    """POSIX message queues: with and without a name, open in several ways, with messages, a notification, and who waits."""
    def new(name, flags, number=8, size=1000):
        return must(libc.mq_open(name, 0o100 | flags, 0o600, struct.pack("8q", 0, number, size, 0, 0, 0, 0, 0)))

    def look(fd):
        a = ctypes.create_string_buffer(64)
        must(libc.mq_getattr(fd, a))
        status = os.fstat(fd)
        return struct.unpack("4q", a.raw[:32]), status.st_mode, status.st_uid, status.st_gid, status.st_nlink, os.readlink("/proc/self/fd/%d" % fd), fcntl.fcntl(fd, fcntl.F_GETFL)

    def send(fd, priority, text):
        must(libc.mq_send(fd, text, len(text), priority))

    gone = new(b"/kinds", os.O_RDWR)
    must(libc.mq_unlink(b"/kinds"))
    write = new(b"/kinds", os.O_WRONLY)
    read = must(libc.mq_open(b"/kinds", os.O_RDONLY | os.O_NONBLOCK))
    os.fchown(write, 12, 34), os.fchmod(write, 0o620)
    told = new(b"/kinds-told", os.O_RDWR, 1, 8192)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    waiter = Helper()
    for n in range(100):
        waiter.begin(f"take({gone}, 1000)"), waiter.asleep(243)
        sent = [(3, b"%d" % n), (3, b""), (0, b"y" * 1000), (32767, b"first")]
        for priority, text in sent:
            send(write, priority, text)
        must(libc.mq_notify(told, struct.pack("Qii48x", 0x1234567890 + n, signal.SIGUSR1, 0)))
        before = [look(fd) for fd in (gone, write, read, told)]
        yield
        same([look(fd) for fd in (gone, write, read, told)], before)
        same(before[2][:1] + before[2][2:6], ((0o4000, 8, 1000, 4), 12, 34, 1, "/kinds"))
        same([take(read, 1000) for _ in sent], [sent[3], sent[0], sent[1], sent[2]])
        try:
            same(take(read, 1000), "an error")
        except BlockingIOError:
            pass
        send(told, 1, b"z" * 8192)
        mask, info = struct.pack("16Q", 1 << (signal.SIGUSR1 - 1), *[0] * 15), ctypes.create_string_buffer(128)
        must(libc.sigwaitinfo(mask, info))
        same(struct.unpack_from("iii4xiIQ", info.raw), (signal.SIGUSR1, 0, -3, os.getpid(), os.getuid(), 0x1234567890 + n))  # SI_MESGQ
        same(take(told, 8192), (1, b"z" * 8192))
        send(gone, 7, b"for who waits")
        same(waiter.end(), (7, b"for who waits"))
    must(libc.mq_unlink(b"/kinds"))


def take(fd, size):
    """Receives a message of a POSIX queue."""
    text, priority = ctypes.create_string_buffer(size), ctypes.c_uint()
    length = must(libc.mq_receive(fd, text, size, ctypes.byref(priority)))
    return priority.value, text.raw[:length]


def processes():
    """pidfds: of the process itself, and of a child that is gone."""
    child = os.fork()
    if child == 0:
        os._exit(3)
    own, gone = os.pidfd_open(os.getpid()), os.pidfd_open(child, os.O_NONBLOCK)
    os.waitpid(child, 0)
    heard = []
    signal.signal(signal.SIGUSR1, lambda *_: heard.append(1))
    for n in range(100):
        yield
        signal.pidfd_send_signal(own, signal.SIGUSR1)
        while len(heard) <= n:
            time.sleep(0.001)
        same((events(own), events(gone) & select.POLLIN, os.get_blocking(own), os.get_blocking(gone)), (0, select.POLLIN, True, False))
        try:
            same(signal.pidfd_send_signal(gone, signal.SIGUSR1), "an error")
        except ProcessLookupError:
            pass


def kernel():
    """Files of the kernel's, which tell of the host that the process is on, and of its control group."""
    with open("/proc/self/cgroup") as f:
        group = next(line[3:].strip() for line in f if line.startswith("0::"))
    about, status = open("/proc/sys/kernel/hostname"), open("/proc/self/status")
    limit = open("/sys/fs/cgroup%s/cgroup.type" % group)
    for n in range(100):
        yield
        about.seek(0), status.seek(0), limit.seek(0)
        same((about.read().strip(), status.read().split()[:2], limit.read()), (os.uname().nodename, ["Name:", "python3"], "domain\n"))
        with open("/proc/self/cgroup") as f:
            group = next(line[3:].strip() for line in f if line.startswith("0::"))
        same(os.path.dirname(os.readlink("/proc/self/fd/%d" % limit.fileno())), "/sys/fs/cgroup" + group)


def netlink():
    """Sockets that the kernel tells of routes and devices, those of the host that the process is on."""
    routes, devices = (socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) for protocol in (0, 15))  # NETLINK_ROUTE, NETLINK_KOBJECT_UEVENT
    routes.bind((0, 1 << 6)), devices.bind((0, 1))  # RTNLGRP_IPV4_ROUTE
    for s in (routes, devices):
        s.settimeout(5)
    for n in range(100):
        yield
        for kind, flags in ((24, 0x400), (25, 0)):  # RTM_NEWROUTE with NLM_F_CREATE, RTM_DELROUTE
            blackhole = struct.pack("8BI2H4B", socket.AF_INET, 32, 0, 0, 254, 4, 0, 6, 0, 8, 1, 198, 51, 100, n)  # struct rtmsg, RTA_DST
            routes.send(struct.pack("=I2H2I", 16 + len(blackhole), kind, 1 | flags, n, 0) + blackhole)
            told = routes.recv(1000)
            same((struct.unpack_from("=H", told, 4)[0], bytes((198, 51, 100, n)) in told), (kind, True))
        for way, request in ((b"add", 0x89A0), (b"remove", 0x89A1)):  # SIOCBRADDBR, SIOCBRDELBR: a bridge
            fcntl.ioctl(devices, request, b"kinds".ljust(16, b"\0"))
            while devices.recv(10000).split(b"\0")[0] != way + b"@/devices/virtual/net/kinds":
                pass  # it has queues, too


def numbers():
    """What tells a process its own ids, and directories, which have to be those of the mounts that it sees."""
    pid, here = os.getpid(), os.getcwd()
    own, proc, directory = (os.open(path, os.O_RDONLY) for path in ("/proc/self/stat", "/proc", here))
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    while True:
        child = os.fork()
        if child == 0:
            os.setpgid(0, 0)
            os.kill(pid, signal.SIGUSR1)
            os._exit(3)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        yield
        same((os.getpid(), os.getsid(0), os.getppid(), os.getpgid(child)), (pid, pid, 1, child))
        same([int(n) for n in (os.readlink("/proc/self"), os.readlink("self", dir_fd=proc), os.pread(own, 20, 0).split()[0])], [pid] * 3)
        same((signal.sigtimedwait({signal.SIGUSR1}, 0).si_pid, os.wait()), (child, (child, 3 << 8)))
        os.fchdir(directory)
        same(os.getcwd(), here)
        open("one", "w").close()
        os.rename(here + "/one", "other", dst_dir_fd=directory)


def ended():
    """Connections at the host's own addresses that were reset, refused or finished, and that the program has not closed yet."""
    while True:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.connect(("10.77.0.250", 9))
            own = probe.getsockname()[0]
        all = []
        for address, family in ((own, socket.AF_INET), ("127.0.0.1", socket.AF_INET), ("::1", socket.AF_INET6)):
            with socket.create_server((address, 0), family=family) as server:
                at = server.getsockname()[:2]
                reset, finished = socket.create_connection(at), socket.create_connection(at)
                for linger in (1, 0):
                    with server.accept()[0] as peer:
                        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", linger, 0))
                        peer.send(b"last words")
            finished.shutdown(socket.SHUT_WR)
            refused = socket.socket(family)
            refused.setblocking(False)
            refused.connect_ex(at)
            select.select([refused], [], [])
            all.append((reset, finished, refused))
        yield
        for reset, finished, refused in all:
            same((finished.recv(100), finished.recv(100)), (b"last words", b""))
            same((reset.recv(100), reset.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)), (b"last words", errno.ECONNRESET))
            same(events(refused.fileno()) & select.POLLERR, select.POLLERR)
            reset.close(), finished.close(), refused.close()


def run(kinds):
    """Takes a step of the kind whenever somebody asks, and answers what has come of it."""
    ask, kind = sys.argv[1:]
    steps = kinds[kind]()
    next(steps)
    pid = os.getpid()
    print("ready", kind, pid, flush=True)
    while True:
        try:
            with open(ask) as f:
                token = f.read()
            os.remove(ask)
        except FileNotFoundError:
            time.sleep(0.01)
            continue
        problems = []
        try:
            next(steps)
        except Exception:
            problems = [traceback.format_exc()]
        verdict = {"program": kind, "token": token, "pid": os.getpid(), "host": os.uname().nodename, "ok": not problems, "problems": problems, "counts": {}}
        with open(ask + ".new", "w") as f:
            json.dump(verdict, f)
        os.rename(ask + ".new", ask + ".answer")


if __name__ == "__main__":
    run(globals())
