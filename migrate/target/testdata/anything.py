"""Makes a tree of processes with a random choice of everything that a move has to keep, and describes it when asked.

Usage: anything.py DIRECTORY SEED [still|changing]

Every process describes itself in DIRECTORY/answer-N-PID when there is a file DIRECTORY/question-N, as JSON. Inodes are told as
they are: what is one thing in several places has the same everywhere. A changing tree changes before it answers question 1.
"""
import ctypes, errno, fcntl, hashlib, json, mmap, os, queue, random, re, resource, select, signal, socket, struct, sys, termios, threading, time

directory, seed = sys.argv[1], int(sys.argv[2])
changing = sys.argv[3:] == ["changing"]
choice = random.Random(seed)
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.syscall.restype = ctypes.c_long
PAGE = 4096
kept = []        # objects that are not to be closed or unmapped
areas = []       # mappings that are described: address, size
most = 7         # processes
made = [1]


def call(name, *args):
    result = getattr(libc, name)(*args)
    if result == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def content():
    return choice.randbytes(choice.choice([1, 100, 4096, 10000]))


def place(fd):
    """Gives a descriptor another number, now and then a second one, and has it inherited."""
    if choice.random() < 0.3:
        to = choice.randrange(20, 900)
        try:
            os.fstat(to)
        except OSError:
            os.dup2(fd, to)
            if choice.random() < 0.5:
                os.close(fd)
                fd = to
    os.set_inheritable(fd, choice.random() < 0.7)
    return fd


def file():
    path = "%s/file-%d-%d" % (directory, os.getpid(), len(kept))
    fd = os.open(path, os.O_RDWR | os.O_CREAT | choice.choice([0, os.O_APPEND, os.O_NONBLOCK, os.O_SYNC]), 0o600)
    os.write(fd, content())
    os.lseek(fd, choice.randrange(5000), os.SEEK_SET)
    lock = choice.randrange(5)
    if lock == 0:
        fcntl.flock(fd, choice.choice([fcntl.LOCK_SH, fcntl.LOCK_EX]))
    elif lock == 1:
        fcntl.lockf(fd, fcntl.LOCK_EX, 10, choice.randrange(100))
    if choice.random() < 0.3:
        os.unlink(path)
    kept.append(place(fd))


def other_file():
    path, flags = choice.choice([
        (directory, os.O_RDONLY | os.O_DIRECTORY), ("/", os.O_PATH), ("/dev/null", os.O_RDWR), ("/dev/zero", os.O_RDONLY),
        ("/dev/urandom", os.O_RDONLY), ("/etc/passwd", os.O_RDONLY), ("/proc/version", os.O_RDONLY)])
    place(os.open(path, flags))


def pipe():
    ends = os.pipe2(choice.choice([0, os.O_NONBLOCK, os.O_DIRECT]))
    if choice.random() < 0.5:
        fcntl.fcntl(ends[0], 1031, choice.choice([16384, 65536, 1 << 18]))  # F_SETPIPE_SZ: each write below takes a page
    for _ in range(choice.randrange(3)):
        os.write(ends[1], choice.randbytes(choice.randrange(1, 1000)))
    for fd in ends:
        place(fd)


def pair():
    kind = choice.choice([socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_SEQPACKET])
    a, b = socket.socketpair(socket.AF_UNIX, kind)
    for s in (a, b):
        for _ in range(choice.randrange(3)):
            s.send(choice.randbytes(choice.randrange(1, 500)))
    if choice.random() < 0.2:
        a.shutdown(socket.SHUT_WR)
    if choice.random() < 0.3:
        a.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    place(a.detach()), place(b.detach())


def passing():
    """A descriptor that is on its way."""
    a, b = socket.socketpair()
    fds = [int(fd) for fd in os.listdir("/proc/self/fd")]
    for fd in choice.sample(fds, min(2, len(fds))):
        try:
            socket.send_fds(a, [b"x"], [fd])
        except OSError:
            pass  # that of the list
    place(a.detach()), place(b.detach())


def named_pipe():
    path = "%s/fifo-%d-%d" % (directory, os.getpid(), choice.randrange(1 << 30))
    os.mkfifo(path)
    fd = os.open(path, os.O_RDWR)
    os.write(fd, choice.randbytes(30))
    place(fd)


def process_file():
    place(os.pidfd_open(choice.choice([root, os.getpid()])))


def segment():
    id_ = call("shmget", 0, ctypes.c_size_t(8 * PAGE), 0o1600)
    libc.shmat.restype = ctypes.c_void_p
    at = libc.shmat(id_, None, 0)
    call("shmctl", id_, 0, None)  # it ends with who has it
    ctypes.memmove(at, choice.randbytes(5000), 5000)
    areas.append((at, 8 * PAGE))


def scheduling():
    how = choice.randrange(4)
    if how == 0:
        os.sched_setscheduler(0, choice.choice([os.SCHED_BATCH, os.SCHED_IDLE]), os.sched_param(0))
    elif how == 1:
        call("syscall", 251, 1, 0, choice.choice([2 << 13 | 3, 3 << 13]))  # ioprio_set
    elif how == 2:
        event = struct.pack("QiiQ40x", 0, choice.choice([signal.SIGUSR1, signal.SIGRTMIN + 1]), 1, 0)  # SIGEV_NONE
        timer = ctypes.c_int()
        call("timer_create", choice.choice([0, 1]), event, ctypes.byref(timer))
        call("timer_settime", ctypes.c_void_p(timer.value), 0, struct.pack("qqqq", 0, 0, 5000, 0), None)
    elif how == 3:
        os.setgroups([choice.randrange(1, 999)])
        call("prctl", 23, choice.randrange(1, 30), 0, 0, 0)  # PR_CAPBSET_READ changes nothing; DROP does
        call("prctl", 24, choice.choice([22, 25, 27]), 0, 0, 0)


def unconnected():
    s = socket.socket(choice.choice([socket.AF_INET, socket.AF_INET6]), choice.choice([socket.SOCK_STREAM, socket.SOCK_DGRAM]))
    s.setsockopt(socket.SOL_SOCKET, choice.choice([socket.SO_KEEPALIVE, socket.SO_REUSEADDR, socket.SO_BROADCAST]), 1)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, choice.randrange(5000, 100000))
    place(s.detach())


def event():
    place(os.eventfd(choice.randrange(100), choice.choice([0, os.EFD_SEMAPHORE, os.EFD_NONBLOCK])))


def poller():
    e = select.epoll()
    fds = [int(fd) for fd in os.listdir("/proc/self/fd")]
    for fd in choice.sample(fds, min(len(fds), 4)):
        try:
            e.register(fd, choice.choice([select.EPOLLIN, select.EPOLLOUT, select.EPOLLIN | select.EPOLLET, select.EPOLLPRI]))
        except (OSError, ValueError):
            pass  # not every file can be waited for
    kept.append(e)


def timer():
    fd = call("timerfd_create", choice.choice([0, 1, 7]), 0)
    if choice.random() < 0.7:
        call("timerfd_settime", fd, 0, struct.pack("qqqq", choice.randrange(2), 0, choice.randrange(1000, 5000), 5), None)
    place(fd)


def signals_file():
    place(call("signalfd", -1, struct.pack("Q120x", choice.randrange(1 << 31) & ~(1 << 8 | 1 << 18)), 0))


def watcher():
    fd = call("inotify_init")
    call("inotify_add_watch", fd, choice.choice([b"/etc", b"/usr"]), choice.choice([0x100, 0x300, 0x2]))
    place(fd)


def memory_file():
    fd = os.memfd_create("memory %d" % choice.randrange(9), os.MFD_ALLOW_SEALING)
    os.write(fd, content())
    if choice.random() < 0.5:
        fcntl.fcntl(fd, 1033, choice.choice([1, 2, 4, 6]))  # F_ADD_SEALS: seal, shrink, grow
    if choice.random() < 0.5:
        area(choice.choice([1, 2]), fd, 1)
    place(fd)


def area(flags=None, fd=-1, pages=None):
    pages = pages or choice.choice([1, 3, 16, 600])
    if flags is None:
        flags = choice.choice([1, 2])
    at = libc.mmap(None, ctypes.c_size_t(pages * PAGE), 3, flags | (0x20 if fd < 0 else 0), fd, ctypes.c_size_t(0))
    if at == ctypes.c_void_p(-1).value:
        raise OSError(ctypes.get_errno(), "mmap")
    if fd < 0:
        for page in choice.sample(range(pages), min(pages, 5)):
            ctypes.memmove(at + page * PAGE, choice.randbytes(50), 50)
    for _ in range(choice.randrange(3)):
        first = choice.randrange(pages)
        part = (ctypes.c_void_p(at + first * PAGE), ctypes.c_size_t(choice.randrange(1, pages - first + 1) * PAGE))
        how = choice.randrange(4)
        if how == 0:
            call("mprotect", *part, choice.choice([1, 3]))
        elif how == 1:
            call("madvise", *part, choice.choice([1, 2, 12, 14, 15, 16] if flags == 2 else [1, 2, 16]))
        elif how == 2 and pages < 100:
            call("mlock", *part)
    areas.append((at, pages * PAGE))


def attributes():
    how = choice.randrange(10)
    if how == 0:
        os.umask(choice.randrange(0o777))
    elif how == 1:
        os.chdir(choice.choice(["/", "/usr", directory]))
    elif how == 2:
        os.nice(choice.randrange(5))
    elif how == 3:
        resource.setrlimit(resource.RLIMIT_CORE, (choice.randrange(1000), 100000))
    elif how == 4:
        call("prctl", 15, b"name %d" % choice.randrange(100), 0, 0, 0)
    elif how == 5:
        call("prctl", 29, choice.randrange(1000, 100000), 0, 0, 0)  # PR_SET_TIMERSLACK
    elif how == 6:
        call("prctl", 36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
    elif how == 7:
        os.sched_setaffinity(0, {choice.randrange(os.cpu_count())})
    elif how == 8:
        with open("/proc/self/oom_score_adj", "w") as f:
            f.write(str(choice.randrange(500, 1000)))
    elif how == 9:
        call("prctl", 41, 1, 0, 0, 0)  # PR_SET_THP_DISABLE


def signals():
    number = choice.choice([signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGHUP, signal.SIGRTMIN + 3])
    signal.signal(number, choice.choice([signal.SIG_IGN, lambda *_: None]))
    if choice.random() < 0.5:
        signal.pthread_sigmask(signal.SIG_BLOCK, {number})
        if signal.getsignal(number) != signal.SIG_IGN:
            os.kill(os.getpid(), number)


def alarms():
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    signal.setitimer(signal.ITIMER_REAL, choice.randrange(1000, 9999), choice.randrange(2))


makers = [file, file, other_file, pipe, pipe, pair, pair, unconnected, event, poller, timer, signals_file, watcher, memory_file, area, area, area,
          attributes, attributes, signals, alarms, passing, named_pipe, process_file, segment, scheduling]


def make(times):
    for _ in range(times):
        maker = choice.choice(makers)
        try:
            maker()
        except Exception as problem:
            raise RuntimeError("%s, seed %d: %r" % (maker.__name__, seed, problem)) from problem


def grow(depth):
    """Goes on in each process of the tree."""
    global choice
    make(choice.randrange(8))
    for _ in range(choice.randrange(4) if depth < 3 else 0):
        if made[0] >= most:
            break
        made[0] += 1
        next_seed = choice.random()
        if os.fork() == 0:
            choice = random.Random(next_seed)
            made[0] = most - choice.randrange(3)
            how = choice.randrange(5)
            if how == 0:
                os.setsid()
            elif how == 1:
                os.setpgid(0, 0)
            elif how == 2 and choice.random() < 0.5:
                os._exit(choice.randrange(256))  # nobody asks how it has ended
            return grow(depth + 1)
    make(choice.randrange(8))
    for _ in range(choice.choice([0, 0, 1, 3])):
        threading.Thread(target=threading.Event().wait, daemon=True).start()


class Worker(threading.Thread):
    """A thread that runs functions on request."""

    def __init__(self):
        super().__init__(daemon=True)
        self.requests, self.answers = queue.Queue(), queue.Queue()
        self.start()
        for _ in range(choice.randrange(3)):
            self.do(thread_setting)

    def run(self):
        while function := self.requests.get():
            try:
                self.answers.put(function())
            except Exception as problem:
                self.answers.put(problem)

    def do(self, function):
        self.requests.put(function)
        answer = self.answers.get()
        if isinstance(answer, Exception):
            raise answer
        return answer


workers = []


def thread_setting():
    def alternate_stack():
        kept.append(ctypes.create_string_buffer(1 << 16))
        call("sigaltstack", struct.pack("QI4xQ", ctypes.addressof(kept[-1]), choice.choice([0, 1 << 31]), 1 << 16), None)

    choice.choice([
        alternate_stack,
        lambda: call("prctl", 15, b"thread %d" % choice.randrange(100), 0, 0, 0),
        lambda: call("prctl", 29, choice.randrange(1000, 100000), 0, 0, 0),
        lambda: call("prctl", 33, 1, choice.randrange(3), 0, 0),  # PR_MCE_KILL
        lambda: call("prctl", 38, 1, 0, 0, 0),  # PR_SET_NO_NEW_PRIVS
        lambda: call("personality", choice.choice([0, 0x40000])),
        lambda: call("syscall", 119, -1, -1, choice.randrange(1, 99)),  # setresgid, of this thread only
        lambda: call("syscall", 251, 1, 0, choice.choice([0, 2 << 13 | 3])),
        lambda: os.setpriority(os.PRIO_PROCESS, 0, choice.randrange(10)),
        lambda: os.sched_setscheduler(0, choice.choice([os.SCHED_OTHER, os.SCHED_BATCH]), os.sched_param(0)),
        lambda: os.sched_setaffinity(0, choice.choice([{0}, range(os.cpu_count())])),
        lambda: signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGRTMIN + choice.randrange(5, 9)}),
    ])()


def reuse_thread_id():
    """Ends a worker, and gives its ID to a bare thread that only pauses."""
    worker = workers.pop(choice.randrange(len(workers)))
    worker.requests.put(None)
    stack = (ctypes.c_void_p * 8192)(*[ctypes.cast(libc.pause, ctypes.c_void_p).value] * 8192)  # syscall(3) returns into pause
    tid = ctypes.c_int(worker.native_id)
    kept.append(stack)
    # struct clone_args: CLONE_VM, _FS, _FILES, _SIGHAND, _THREAD and _SYSVSEM; the stack; set_tid
    args = struct.pack("11Q", 0x50f00, 0, 0, 0, 0, ctypes.addressof(stack), 32768, 0, ctypes.addressof(tid), 1, 0)
    mask = signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    while libc.syscall(435, args, ctypes.c_size_t(len(args))) == -1:
        if ctypes.get_errno() != errno.EEXIST:
            raise OSError(ctypes.get_errno(), "clone3")
        time.sleep(0.001)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def reuse_descriptor():
    """Moves a description to another number, and gives its old one to a new file."""
    fd = choice.choice([int(fd) for fd in os.listdir("/proc/self/fd") if readlink(fd) and int(fd) > 2] or [None])
    if fd is not None:
        os.dup(fd)
        new = choice.choice([lambda: os.eventfd(7), lambda: os.open("/etc/passwd", os.O_RDONLY)])()
        os.dup2(new, fd)
        os.close(new)


def change():
    for maker in choice.sample(sorted(set(makers), key=makers.index), 12):
        maker()
    for _ in range(4):
        reuse_descriptor()
    for worker in workers * 2:
        worker.do(thread_setting)
    reuse_thread_id()
    workers.append(Worker())


def describe_own_thread():
    stack, address = ctypes.create_string_buffer(24), ctypes.c_void_p()
    call("sigaltstack", None, stack)
    call("prctl", 40, ctypes.byref(address), 0, 0, 0)  # PR_GET_TID_ADDRESS
    return [struct.unpack("QI4xQ", stack.raw), address.value, call("prctl", 34, 0, 0, 0, 0), call("personality", -1)]


def describe_thread(tid):
    status = [line for line in open("/proc/self/task/%d/status" % tid) if re.match("Name|Gid|Groups|CapBnd|SigBlk|NoNewPrivs|Cpus_allowed:", line)]
    return [status, os.getpriority(os.PRIO_PROCESS, tid), os.sched_getscheduler(tid), libc.syscall(252, 1, tid), open("/proc/%d/timerslack_ns" % tid).read()]


def digest(data):
    return "%d bytes, %s" % (len(data), hashlib.sha256(data).hexdigest()[:16])


def describe_file(fd):
    link, info = os.readlink("/proc/self/fd/%d" % fd), open("/proc/self/fdinfo/%d" % fd).read()
    if link.startswith(directory + "/") and link.endswith(" (deleted)"):
        link = directory + "/file (deleted)"  # its name was lost with it
    lines = []
    for line in info.splitlines():
        name = line.split(":")[0]
        if name in ("mnt_id", "ino", "it_value", "settime flags", "eventfd-id", "lock") or name == "pos" and not link.startswith("/"):
            continue
        lines.append(re.sub(r"\s+", " ", re.sub(r"\b(ino|sdev|pos|fhandle-bytes|fhandle-type|f_handle|ignored_mask):\s*\S+", "", line)).strip())
    is_ = {"link": link, "info": sorted(lines), "inherited": os.get_inheritable(fd)}
    kind = link.split(":")[0]
    if kind == "pipe":
        is_["room"], is_["queued"] = fcntl.fcntl(fd, 1032), struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, b"\0\0\0\0"))[0]
    elif kind == "socket":
        with socket.socket(fileno=os.dup(fd)) as s:
            options = [s.getsockopt(socket.SOL_SOCKET, o) for o in (
                socket.SO_TYPE, socket.SO_KEEPALIVE, socket.SO_REUSEADDR, socket.SO_BROADCAST, socket.SO_RCVBUF, socket.SO_SNDBUF)]
            is_["socket"] = [int(s.family), options]
            if s.family == socket.AF_UNIX:
                is_["credentials"] = s.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED)
                try:
                    is_["next"] = digest(s.recv(1 << 20, socket.MSG_PEEK | socket.MSG_DONTWAIT))
                except OSError as problem:
                    is_["next"] = errno.errorcode[problem.errno]
    elif "memfd:" in link or link.startswith(directory + "/file"):
        is_["content"] = digest(os.pread(fd, 1 << 20, 0))
    return is_


def sharing(fds):
    """Which descriptors are of one open file (kcmp(2)): each with the first of them."""
    firsts, of = {}, {}
    for fd in sorted(fds):
        same = firsts.setdefault(readlink(str(fd)), [])
        of[fd] = next((other for other in same if libc.syscall(312, os.getpid(), os.getpid(), 0, ctypes.c_ulong(other), ctypes.c_ulong(fd)) == 0), fd)
        if of[fd] == fd:
            same.append(fd)
    return of


def describe_area(start, size):
    """What smaps says of its pieces, and what is in them."""
    pieces, inside = [], False
    for line in open("/proc/self/smaps"):
        first = line.split()[0]
        if re.fullmatch("[0-9a-f]+-[0-9a-f]+", first):
            a, b = (int(x, 16) for x in first.split("-"))
            inside = start < b and a < start + size
            if inside:
                pieces.append([max(a, start) - start, min(b, start + size) - start, line.split()[1]])
        elif inside and first == "VmFlags:":
            pieces[-1].append(sorted(set(line.split()[1:]) - {"sd", "ac", "uw", "um", "wr", "mr", "mw", "me", "rd", "ex"}))
    joined = []  # neighbours may be one mapping here and two there
    for p in pieces:
        if joined and joined[-1][1] == p[0] and joined[-1][2:] == p[2:]:
            joined[-1][1] = p[1]
        else:
            joined.append(p)
    return joined, digest(ctypes.string_at(start, size))


def describe():
    status = {}
    fds = [int(fd) for fd in os.listdir("/proc/self/fd") if readlink(fd)]
    for line in open("/proc/self/status"):
        name, value = line.rstrip("\n").split(":", 1)
        if re.match("Name|Umask|Uid|Gid|Groups|Sig(Pnd|Blk|Ign|Cgt)|ShdPnd|Cap|NoNewPrivs|Seccomp$|THP_enabled|Cpus_allowed$|Threads", name):
            status[name] = value.strip()
    process = {
        "status": status, "session": os.getsid(0), "group": os.getpgid(0), "parent": os.getppid() if os.getpid() != root else None, "cwd": os.getcwd(),
        "priority": os.getpriority(os.PRIO_PROCESS, 0), "alarm": signal.getitimer(signal.ITIMER_REAL)[1],
        "threads": sorted(os.listdir("/proc/self/task")), "children": sorted(open("/proc/self/task/%d/children" % os.getpid()).read().split()),
        "files": {fd: describe_file(fd) for fd in fds}, "sharing": sharing(fds),
        "policy": [os.sched_getscheduler(0), libc.syscall(252, 1, 0)], "timers": re.sub("ID:.*|notify:.*", "", open("/proc/self/timers").read()),
        "areas": [describe_area(*a) for a in areas],
    }
    if changing:
        process["each thread"] = {tid: describe_thread(int(tid)) for tid in process["threads"]}
        process["workers"] = [worker.do(describe_own_thread) for worker in workers]
    for name in ("limits", "oom_score_adj", "timerslack_ns", "coredump_filter", "cmdline", "comm"):
        process[name] = open("/proc/self/" + name).read()
    return process


def readlink(fd):
    try:
        link = os.readlink("/proc/self/fd/" + fd)
        return None if link.startswith("/proc/%d/fd" % os.getpid()) else link
    except OSError:
        return None


root = os.getpid()
grow(0)
if changing:
    workers.extend(Worker() for _ in range(5))
with open("%s/ready-%d" % (directory, os.getpid()), "w"):
    pass
for n in range(1000):
    while not os.path.exists("%s/question-%d" % (directory, n)):
        time.sleep(0.01)
    name = "%s/answer-%d-%d" % (directory, n, os.getpid())
    try:
        if changing and n == 1:
            change()
        answer = json.dumps(describe(), sort_keys=True, indent=1)
    except Exception as problem:
        answer = repr(problem)
    with open(name + ".new", "w") as f:
        f.write(answer)
    os.rename(name + ".new", name)
