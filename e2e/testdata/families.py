"""Has children that are related to it in one way, and checks that after each move, as kinds.py does.

Usage: families.py ASK KIND
"""
import sys

sys.dont_write_bytecode = True

import ast, ctypes, fcntl, os, select, shutil, signal, struct, subprocess, threading
from kinds import libc, must, run, same

VM, FS, FILES, SIGHAND = 0x100, 0x200, 0x400, 0x800
first = os.pidfd_open(os.getpid())


class Child:
    """A process that evaluates what it is told, until the first one has ended."""

    def __init__(self, fork=os.fork):
        (asked, self.asks), (self.hears, answers) = os.pipe(), os.pipe()
        if fork() == 0:
            while first not in select.select([asked, first], [], [])[0]:
                try:
                    answer = eval(os.read(asked, 1000))
                except Exception as e:
                    answer = repr(e)
                os.write(answers, repr(answer).encode())
            os._exit(0)
        self.pid = self("os.getpid()")

    def __call__(self, code):
        os.write(self.asks, code.encode())
        return ast.literal_eval(os.read(self.hears, 1000).decode())


def shares(pid):
    kinds = {VM: 1, FILES: 2, FS: 3, SIGHAND: 4}  # of kcmp(2)
    return sum(flag for flag, kind in kinds.items() if must(libc.syscall(312, os.getpid(), pid, kind, 0, 0)) == 0)


def tables():
    """Children with the descriptors of their parent, its directories, or both."""
    children = {flags: Child(lambda: must(libc.syscall(56, flags | signal.SIGCHLD, 0, 0, 0, 0))) for flags in (FS, FILES, FS | FILES)}
    top, locked = os.getcwd(), open("locked", "w")
    fcntl.lockf(locked, fcntl.LOCK_EX)
    for n in range(100):
        yield
        same([shares(c.pid) for c in children.values()], list(children))
        os.mkdir(f"{top}/{n}")
        children[FS](f"os.chdir('{top}/{n}')")
        same([os.getcwd(), children[FS | FILES]("os.getcwd()"), children[FILES]("os.getcwd()")], [f"{top}/{n}", f"{top}/{n}", top])
        same(os.eventfd_read(children[FILES](f"os.eventfd({n + 1})")), n + 1)
        same(children[FS](f"fcntl.lockf(open('{top}/locked', 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)")[:15], "BlockingIOError")


def memory():
    """Children in the memory of their parent, with its signal handlers or without. Each waits for a semaphore there, and ends then."""
    waiting = []
    while True:
        for flags in (VM, VM | SIGHAND | FILES | FS):
            stack, semaphore = ctypes.create_string_buffer(1 << 16), ctypes.create_string_buffer(32)
            must(libc.sem_init(semaphore, 0, 0))
            pid = must(libc.clone(libc.sem_wait, ctypes.byref(stack, (1 << 16) - 16), flags | signal.SIGCHLD, semaphore))
            waiting.append((pid, flags, semaphore, stack))
        yield
        same([shares(w[0]) for w in waiting], [w[1] for w in waiting])
        while len(waiting) > 2:  # who has moved twice
            pid, _, semaphore, stack = waiting.pop(0)
            same(os.waitpid(pid, os.WNOHANG), (0, 0))
            must(libc.sem_post(semaphore))
            same(os.waitpid(pid, 0), (pid, 0))


def jailed():
    """A child and its child with one root directory, which is not the host's."""
    os.mkdir("jail"), os.mkdir("jail/cell")
    outer = Child()
    outer("globals().update(inner=Child(lambda: must(libc.syscall(56, FS | signal.SIGCHLD, 0, 0, 0, 0)))), os.chroot('jail'), os.chdir('/cell')")
    while True:
        yield
        same(outer("shares(inner.pid), inner('os.listdir(\"/\"), os.getcwd()')"), (FS, (["cell"], "/cell")))


def related(children):
    return [c("os.getppid(), os.getsid(0), os.getpgid(0)") for c in children]


def adopted():
    """Daemons that have become the children of who has started them, in sessions whose leaders are gone, or not."""
    must(libc.prctl(36, ctypes.c_ulong(1), 0, 0, 0))  # PR_SET_CHILD_SUBREAPER

    def daemon(leader_stays):
        leader = os.fork()
        if leader:
            leader_stays or os.waitpid(leader, 0)
            return leader
        os.setsid()
        if leader_stays and os.fork():
            os.wait(), select.select([first], [], []), os._exit(0)
        parent = os.pidfd_open(os.getpid())
        if os.fork():
            os._exit(0)
        select.select([parent], [], []), os.close(parent)
        return 0

    children = [Child(lambda: daemon(stays)) for stays in (False, True)]
    before = related(children)
    same([(parent, session in (os.getsid(0), c.pid)) for (parent, session, _), c in zip(before, children)], [(os.getpid(), False)] * 2)
    while True:
        yield
        same(related(children), before)


def groups():
    """Process groups whose leaders have left them: for another one, and for that of the session."""
    children = a, b, c, d = [Child() for _ in range(4)]
    for who, group in ((a, a.pid), (b, a.pid), (c, c.pid), (d, c.pid), (a, c.pid), (c, os.getpgid(0))):
        os.setpgid(who.pid, group)
    before = related(children)
    while True:
        yield
        same(related(children), before)


def upgraded():
    """A child whose program was replaced on the disk."""
    shutil.copy("/bin/cat", "cat")
    child = subprocess.Popen(["./cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    os.replace(shutil.copy("/bin/false", "new"), "cat")
    while True:
        yield
        child.stdin.write(b"again")
        same(child.stdout.read(100), b"again")
        with open(f"/proc/{child.pid}/exe", "rb") as got, open("/bin/cat", "rb") as want:
            same(got.read() == want.read(), True)


def deadline():
    """A thread that has reserved processor time."""
    thread = threading.Thread(target=threading.Event().wait, daemon=True)
    thread.start()
    attributes = struct.pack("IIQiIQQQ", 48, 6, 1, 0, 0, 10**7, 9 * 10**7, 10**8)  # SCHED_DEADLINE, SCHED_FLAG_RESET_ON_FORK
    must(libc.syscall(314, thread.native_id, attributes, 0))
    while True:
        yield
        got = ctypes.create_string_buffer(48)
        must(libc.syscall(315, thread.native_id, got, 48, 0))
        same(got.raw, attributes)


run(globals())
