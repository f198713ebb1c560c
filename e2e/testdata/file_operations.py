"""Applies seeded random file operations to a local tree.

usage: file_operations.py ASK LOCAL REFERENCE SEED
When REFERENCE.stop appears, it replays them in REFERENCE, compares the trees and prints "result: ...".
"""
import ctypes, hashlib, mmap, os, random, shutil, stat, struct, sys, time

_, local, reference, seed = sys.argv[1:]
libc = ctypes.CDLL(None, use_errno=True)
PAGE, SIZE = 4096, 8 << 20
IO_SETUP, IO_GETEVENTS, IO_SUBMIT = 206, 208, 209
context = ctypes.c_ulong()
assert libc.syscall(IO_SETUP, 8, ctypes.byref(context)) == 0
aligned = mmap.mmap(-1, PAGE, flags=mmap.MAP_PRIVATE)


class Tree:
    def __init__(self, top):
        self.top, self.random, self.held = top, random.Random(seed), []
        self.memory = mmap.mmap(self.large("mapped", 0), SIZE)
        self.direct, self.aio = self.large("direct", os.O_DIRECT), self.large("aio", os.O_DIRECT)

    def large(self, name, flags):
        with open(f"{self.top}/{name}", "wb") as f:
            f.write(self.random.randbytes(SIZE))
        try:
            return os.open(f.name, os.O_RDWR | flags)
        except OSError:  # tmpfs before Linux 6.6
            return os.open(f.name, os.O_RDWR)

    def path(self, names):
        r = self.random
        return "/".join([self.top] + r.choices("de", k=r.randrange(3)) + [r.choice(names)])

    def step(self):
        r = self.random
        at, data = r.randrange(SIZE // PAGE) * PAGE, r.randbytes(PAGE)
        aligned[:] = data
        match r.randrange(20):
            case 0: os.mkdir(self.path("de"))
            case 1: os.rename(self.path("de"), self.path("de"))
            case 2: os.rename(self.path("abc"), self.path("abc"))
            case 3: os.unlink(self.path("abcxys"))
            case 4 if r.random() < 0.2: shutil.rmtree(self.path("de"))
            case 5: os.link(self.path("xy"), self.path("xy"))
            case 6: os.symlink(str(at), self.path("s"))
            case 7: os.chmod(self.path("abcdexy"), r.randrange(0o1000))
            case 8: os.truncate(self.path("abcxy"), r.randrange(100_000))
            case 9 | 10:
                self.memory[at:at + PAGE] = data
                if r.random() < 0.3: self.memory.madvise(mmap.MADV_DONTNEED, at, PAGE)
            case 11: os.pwrite(self.direct, aligned, at)
            case 12: self.submit(at)
            case 13:
                self.held.append(os.open(self.path("abc"), os.O_RDWR | os.O_CREAT))
                if len(self.held) > 5: os.close(self.held.pop(0))
            case 14 | 15 if self.held: os.write(r.choice(self.held), data[:r.randrange(PAGE)])
            case _:
                with open(self.path("abcxy"), r.choice(["ab", "wb"])) as f: f.write(data)

    def submit(self, at):
        address = ctypes.addressof(ctypes.c_char.from_buffer(aligned))
        request = ctypes.create_string_buffer(struct.pack("QQHhIQQqQQ", 0, 0, 1, 0, self.aio, address, PAGE, at, 0, 0))
        assert libc.syscall(IO_SUBMIT, context, 1, ctypes.byref(ctypes.pointer(request))) == 1
        while libc.syscall(IO_GETEVENTS, context, 1, 1, ctypes.create_string_buffer(32), None) != 1: pass

    def attempt(self):
        try:
            self.step()
        except OSError as e:
            return e.errno

    def describe(self):
        found = {(n, os.fstat(fd).st_nlink, hash(os.pread(fd, SIZE, 0))) for n, fd in enumerate(self.held)}
        for parent, dirs, files in os.walk(self.top):
            for path in (f"{parent}/{name}" for name in dirs + files):
                st, detail = os.lstat(path), None
                if stat.S_ISLNK(st.st_mode): detail = os.readlink(path)
                if stat.S_ISREG(st.st_mode):
                    with open(path, "rb") as f: detail = st.st_nlink, st.st_size, hashlib.md5(f.read()).hexdigest()
                found.add((path[len(self.top):], st.st_mode, detail))
        return found


ours, results = Tree(local), []
print("ready", flush=True)
while not os.path.exists(reference + ".stop"):
    results.append(ours.attempt())
    time.sleep(0.001)
theirs = Tree(reference)
wrong = [f"step {n}: errno {got}, want {want}" for n, got in enumerate(results) if got != (want := theirs.attempt())]
print("result:", wrong[:3] or ours.describe() ^ theirs.describe() or "equal", flush=True)
time.sleep(1000)
