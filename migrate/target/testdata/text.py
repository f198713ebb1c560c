"""Changes read-only file mappings before the freeze, and checks their content and protection afterwards."""
import ctypes
import mmap
import os
import sys
import time

os.chdir(sys.argv[1])
PAGE, MAP_FIXED, MADV_DONTNEED = mmap.PAGESIZE, 0x10, 4
READ, CODE, WRITE = mmap.PROT_READ, mmap.PROT_READ | mmap.PROT_EXEC, mmap.PROT_READ | mmap.PROT_WRITE
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_long
libc.mmap.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
libc.mprotect.argtypes = libc.madvise.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_int]


def await_step(name):
    while not os.path.exists(name):
        time.sleep(0.005)


def map_file(name, at=0):
    with open(name, "wb+") as f:
        f.write(name.encode().ljust(4 * PAGE, b"."))
        f.flush()
        with open(name, "rb") as reader:
            address = libc.mmap(at, 4 * PAGE, CODE, mmap.MAP_PRIVATE | (MAP_FIXED if at else 0), reader.fileno(), 0)
    assert address > 0
    return address


def protect(address, pages, protection):
    assert libc.mprotect(address, pages * PAGE, protection) == 0


def patch(address):
    protect(address, 4, WRITE)
    ctypes.memmove(address, b"patch", 5)
    protect(address, 4, CODE)


def describe(address):
    with open("/proc/self/maps") as maps:
        ranges = [([int(n, 16) for n in line.split()[0].split("-")], line.split()[1]) for line in maps]
    pages = range(address, address + 4 * PAGE, PAGE)
    return ctypes.string_at(address, 4 * PAGE), [next(p for (start, end), p in ranges if start <= page < end) for page in pages]


at = {name: map_file(name) for name in ("same", "patched", "poked", "dropped", "replaced", "writable", "constant", "split")}
patch(at["dropped"])
print("start done", flush=True)

await_step("change")
patch(at["patched"])
with open("/proc/self/mem", "r+b", buffering=0) as memory:
    os.pwrite(memory.fileno(), b"poke", at["poked"])
assert libc.madvise(at["dropped"], PAGE, MADV_DONTNEED) == 0
map_file("other", at["replaced"])
protect(at["writable"], 4, WRITE)
protect(at["constant"], 4, READ)
protect(at["split"] + PAGE, 1, WRITE)
before = {name: describe(address) for name, address in at.items()}
print("change done", flush=True)

await_step("check")
for name, address in at.items():
    assert describe(address) == before[name], (name, describe(address)[1], before[name][1])
print("check done", flush=True)
