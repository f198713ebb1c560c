"""Changes pre-staged state before the freeze. Each step begins when its file appears in the directory argv[1]."""
import ctypes
import fcntl
import mmap
import os
import re
import select
import signal
import sys
import time

PAGE, PAGES = 4096, 1200
libc = ctypes.CDLL(None)


def await_step(name):
    while not os.path.exists(os.path.join(sys.argv[1], name)):
        time.sleep(0.005)


def protect(page, protection):
    assert libc.mprotect(ctypes.c_void_p(start + page * PAGE), PAGE, protection) == 0


def describe():
    state = {"handlers": re.findall("Sig(?:Cgt|Ign).*", open("/proc/self/status").read())}
    for fd in range(3, 100):
        if os.path.exists(f"/proc/self/fd/{fd}"):
            info = open(f"/proc/self/fdinfo/{fd}").read()
            state[fd] = sorted(re.findall(r"flags:.*|eventfd-count.*|tfd:.*data: *\w+", info))
    state["read-only"] = [line.split()[:2] for line in open("/proc/self/maps")
                          if start < int(line.split("-")[0], 16) < start + (PAGES - 2) * PAGE]
    return state


low = [os.open("/dev/null", os.O_RDONLY) for _ in range(8)]
same, counted, closed, inherited, modified, removed = (os.eventfd(1) for _ in range(6))
filled, resized, half, left, right = (os.pipe() for _ in range(5))
kept_set, modified_set, removed_set = (select.epoll() for _ in range(3))
for fd in same, counted, closed, filled[0]:
    kept_set.register(fd, select.EPOLLIN | select.EPOLLET)
modified_set.register(modified, select.EPOLLIN)
removed_set.register(removed, select.EPOLLIN)
for number in signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP, signal.SIGTERM:
    signal.signal(number, print)
memory = mmap.mmap(-1, PAGES * PAGE, mmap.MAP_PRIVATE)
memory.write(b"a" * len(memory))
start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
for page in range(1, PAGES, 2):
    protect(page, mmap.PROT_READ)
print("start done")

await_step("change")
os.eventfd_write(counted, 4)
os.dup2(os.eventfd(9), closed)
os.set_inheritable(inherited, True)
os.write(filled[1], b"data")
fcntl.fcntl(resized[0], fcntl.F_SETPIPE_SZ, PAGE)
spare = os.dup(left[1])
os.dup2(right[1], left[1], inheritable=False)
os.dup2(spare, right[1], inheritable=False)
os.close(half[1])
kept_set.register(half[0], select.EPOLLIN)
modified_set.modify(modified, select.EPOLLOUT)
removed_set.unregister(removed)
signal.signal(signal.SIGUSR1, signal.SIG_DFL)
signal.signal(signal.SIGUSR2, signal.SIG_IGN)
for page in 1, 5:
    protect(page, mmap.PROT_READ | mmap.PROT_WRITE)
    memory[page * PAGE] = ord("b")
protect(5, mmap.PROT_READ)
protect(8, mmap.PROT_READ)
zombie = os.fork()
if zombie == 0:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
os.waitid(os.P_PID, zombie, os.WEXITED | os.WNOWAIT)
before = describe()
child = os.fork()
if child == 0:  # its skeleton is cloned from one with pre-staged state
    libc.prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
    os.closerange(3, 100)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    before = describe()
    print("change done")

await_step("check")
after = describe()
assert after == before, [(key, before.get(key), after.get(key)) for key in before | after if before.get(key) != after.get(key)]
assert memory[:6 * PAGE:PAGE] == b"abaaab"
if child == 0:
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0 and os.waitpid(zombie, 0)[1] == signal.SIGTERM
assert {fd for fd, _ in kept_set.poll(0)} == {same, counted, filled[0], half[0]}
assert os.read(filled[0], 9) == b"data" and os.read(half[0], 1) == b""
assert fcntl.fcntl(resized[0], fcntl.F_GETPIPE_SZ) == PAGE
os.write(left[1], b"x")
assert select.select([left[0], right[0]], [], [], 0)[0] == [right[0]]
print("check done")
signal.pause()
