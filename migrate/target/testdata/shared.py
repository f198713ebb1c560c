"""Changes shared memory before the freeze in a way that no dirty tracker sees. argv: directory, object, way."""
import ctypes
import mmap
import os
import sys
import time

SIZE, AT, TEXT = 1 << 20, 40 << 12, b"late"
directory, kind, way = sys.argv[1:]
libc = ctypes.CDLL(None)
for function in libc.mmap, libc.mremap, libc.shmat:
    function.restype = ctypes.c_void_p
word = ctypes.c_long


def await_step(name: str) -> None:
    while not os.path.exists(os.path.join(directory, name)):
        time.sleep(0.005)


def map_object() -> int:
    if kind == "segment":
        return int(libc.shmat(handle, None, 0))
    flags = mmap.MAP_SHARED | (mmap.MAP_ANONYMOUS if handle < 0 else 0)
    return int(libc.mmap(None, word(SIZE), mmap.PROT_READ | mmap.PROT_WRITE, flags, handle, word(0)))


def store(base: int) -> None:
    ctypes.memmove(base + AT, TEXT, len(TEXT))


def store_and_unmap(base: int) -> None:
    store(base)
    assert libc.munmap(word(base), word(SIZE)) == 0


def store_and_advise(advice: int) -> None:
    store(start)
    assert libc.madvise(word(start + AT), word(4096), advice) == 0


def child() -> None:
    if os.fork() == 0:
        store(start)
        os._exit(0)
    os.wait()


handle = -1
if kind == "memfd":
    handle = os.memfd_create("shared")
    os.ftruncate(handle, SIZE)
elif kind == "segment":
    handle = libc.shmget(0, word(SIZE), 0o600)
start = map_object()
if kind == "segment":
    libc.shmctl(handle, 0, None)  # IPC_RMID
ctypes.memset(start, ord("x"), SIZE)
with open(os.path.join(directory, "address"), "w") as out:
    print(start, start + SIZE, AT, file=out)
print("start done")

await_step("change")
if way == "store":
    store(start)
elif way == "dontneed":
    store_and_advise(mmap.MADV_DONTNEED)
elif way == "remove":
    store_and_advise(mmap.MADV_REMOVE)
elif way == "mremap":
    store_and_unmap(libc.mremap(word(start), word(0), word(SIZE), 1))
elif way == "map again":
    store_and_unmap(map_object())
elif way == "child":
    child()
elif way == "pwrite":
    os.pwrite(handle, TEXT, AT)
print("change done")

# Reading the page earlier would map it, and so tell the tracker.
await_step("check")
assert ctypes.string_at(start + AT, 5) == (bytes(5) if way == "remove" else TEXT + b"x")
print("check done")
