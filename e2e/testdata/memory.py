"""Has memory of one kind, and checks it after each move, as kinds.py does.

Usage: memory.py ASK KIND
"""
import sys

sys.dont_write_bytecode = True

import ctypes, mmap, os, random, re, struct, threading, time
from ctypes import c_long, c_ulong
from kinds import libc, must, run, same

MIB = 1 << 20


def address(memory):
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


def again_and_again(step):
    """Has a thread take steps, and returns a lock that holds it up, and a list of what has gone wrong."""
    lock, problems = threading.Lock(), []

    def go():
        while not problems:
            with lock:
                try:
                    step()
                except Exception as e:
                    problems.append(e)
            time.sleep(0.002)

    threading.Thread(target=go, daemon=True).start()
    return lock, problems


def rings():
    """Contexts of AIO: one with events that were not fetched, around the end of its ring, and one by which a disk writes to memory all the time."""

    def setup(requests):
        must(libc.syscall(206, requests, ctypes.byref(context := c_ulong())))
        return context

    def submit(context, number, block):
        request = ctypes.create_string_buffer(struct.pack("Q12xIQQq8xII", number, file, address(buffer), 4096, block * 4096, 1, done))  # a read
        must(libc.syscall(209, context, c_long(1), ctypes.byref(ctypes.pointer(request))))

    def fetch(context, n):
        events = ctypes.create_string_buffer(32 * (n + 1))
        got = must(libc.syscall(208, context, c_long(n), c_long(n + 1), events, struct.pack("qq", 10, 0)))
        return list(struct.iter_unpack("Q8xq8x", events.raw[: 32 * got]))

    def read():
        submit(busy, 0, block := random.randrange(256))
        same((fetch(busy, 1), buffer[:]), ([(0, 4096)], bytes([block]) * 4096))

    with open("blocks", "wb") as f:
        f.write(b"".join(bytes([n]) * 4096 for n in range(256)))
    file, done, buffer = os.open("blocks", os.O_RDONLY | os.O_DIRECT), os.eventfd(0), mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)
    idle, busy = setup(50), setup(1000)
    lock, problems = again_and_again(read)
    while True:
        with lock:
            os.eventfd_write(done, 1), os.eventfd_read(done)
            for n in range(100):
                submit(idle, n, 0), os.eventfd_read(done)
                n >= 50 or fetch(idle, 1)
        yield
        same((fetch(idle, 50), problems), ([(n, 4096) for n in range(50, 100)], []))


def huge():
    """Huge pages of all kinds, beside small ones to which the same is done all the time."""
    size, hugetlb = 6 * MIB, 0x40000
    fd = os.memfd_create("huge", os.MFD_HUGETLB)
    os.ftruncate(fd, size)
    segment, libc.shmat.restype = must(libc.shmget(0, size, 0o4600)), c_long
    attached = (ctypes.c_char * size).from_address(must(libc.shmat(segment, None, 0)))
    must(libc.shmctl(segment, 0, None))
    private = mmap.mmap(-1, size, mmap.MAP_PRIVATE | hugetlb)
    os.mkdir("mount"), must(libc.mount(b"none", b"mount", b"hugetlbfs", 0, None))
    removed = os.open("mount/file", os.O_RDWR | os.O_CREAT)
    os.ftruncate(removed, size), os.unlink("mount/file"), must(libc.umount2(b"mount", 2))  # MNT_DETACH
    all, twin = [private, mmap.mmap(-1, size, mmap.MAP_SHARED | hugetlb), mmap.mmap(fd, size), attached, mmap.mmap(removed, size)], bytearray(size)

    def write():
        at, page, which = random.randrange(0, size, 4096), random.choice([bytes(4096), random.randbytes(4096)]), all
        if random.randrange(100) == 0:
            at, page, which = at - at % (2 * MIB), bytes(2 * MIB), all[1:]
            private.madvise(mmap.MADV_DONTNEED, at, len(page)), private[at]
        for memory in which + [twin]:
            memory[at : at + len(page)] = page

    lock, problems = again_and_again(write)
    while True:
        yield
        with lock, open("/proc/self/smaps") as smaps:
            same(([memory[:] == twin for memory in all], os.pread(fd, size, 0) == twin, problems), ([True] * 5, True, []))
            same(len(re.findall(r"KernelPageSize: +2048 kB", smaps.read())), 5)


run(globals())
