package target_test

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestMoveForked moves a process with children that have most of its memory in common with it, while it writes: afterwards
// each has what it had, and together they take up as much memory as before.
func TestMoveForked(t *testing.T) { moveTree(t, forkedLibrary+forkedProgram, true, false) }

// TestMoveForking moves a process that has one child after the other meanwhile, which stay.
func TestMoveForking(t *testing.T) {
	testenv.Long(t)
	moveTree(t, forkedLibrary+forkingProgram, true, false)
}

// TestMoveUnmapping moves a process that unmaps and maps again what its children have, while nobody knows when it is looked at.
func TestMoveUnmapping(t *testing.T) {
	testenv.Long(t)
	moveTree(t, forkedLibrary+unmappingProgram, true, true, true, false)
}

// TestMoveFamilies moves processes that have children, write, give up memory and end all the time.
func TestMoveFamilies(t *testing.T) { moveTree(t, forkedLibrary+familiesProgram, true, false) }

// forkedLibrary is a process with 12 MiB of memory that it writes to a part of, and children who know what theirs is.
const forkedLibrary = `
import ctypes, os, random, struct, sys, threading, time, traceback, zlib

dir = sys.argv[1]
root = os.getpid()
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = libc.mremap.restype = ctypes.c_void_p
PAGE, MiB = 4096, 1 << 20
START, SIZE, WRITTEN = 0x200000000000, 12 * MiB, MiB  # with room around it

def call(name, *args):
    result = getattr(libc, name)(*[ctypes.c_void_p(a) for a in args])
    if result in (-1, ctypes.c_void_p(-1).value):
        raise OSError(ctypes.get_errno(), name)

def new(addr, size):
    call("mmap", addr, size, 3, 0x32, -1, 0)  # readable, writable; private, anonymous, at this address

def at(addr, size):
    return (ctypes.c_char * size).from_address(addr)

def write(addr, pages, step=1):
    for page in range(0, pages, step):
        at(addr + page * PAGE, 8)[:] = random.randbytes(8)

def sums(ranges):
    return [zlib.crc32(at(*r)) for r in ranges]

def children(pid):
    with open("/proc/%d/task/%d/children" % (pid, pid)) as f:
        return [int(word) for word in f.read().split()]

def memory(pid):  # of a process and all below it, each page divided by those who have it
    with open("/proc/%d/smaps_rollup" % pid) as f:
        own = [int(line.split()[1]) for line in f if line.startswith("Pss_Anon:")]
    return sum(own) + sum(memory(child) for child in children(pid))

def child(change):
    "has a child that changes its memory, and says at the end whether it is as it was then"
    r, w = os.pipe()
    pid = os.fork()
    if pid:
        os.close(w)
        assert os.read(r, 1) == b"x"
        os.close(r)
        return pid
    try:
        ranges = change() or [(START, SIZE)]
        before = sums(ranges)
        os.write(w, b"x")
        os.close(w)
        while not os.path.exists(dir + "/measured"):
            time.sleep(0.01)
        wrong = [hex(r[0]) for r, a, b in zip(ranges, before, sums(ranges)) if a != b]
        if wrong:
            print("process %d: its memory has changed at %s" % (os.getpid(), wrong), flush=True)
        for pid in children(os.getpid()):
            wrong += [pid] if os.waitpid(pid, 0)[1] else []
        os._exit(1 if wrong else 0)
    except BaseException:
        traceback.print_exc()
        sys.stderr.flush()
    os._exit(99)

new(START, SIZE)
for addr in range(START, START + SIZE, MiB):
    at(addr, MiB)[:] = random.randbytes(MiB)

written, stop = {}, False
def writer():
    n = 0
    while not stop:
        n += 1
        page = n % (WRITTEN // PAGE)
        at(START + page * PAGE, 8)[:] = written[page] = struct.pack("q", n)
        if n % 16 == 0:
            time.sleep(0.001)
writing = threading.Thread(target=writer)

def finish(problems):
    global stop
    stop = True
    writing.join()
    wrong = [page for page in written if at(START + page * PAGE, 8)[:] != written[page]]
    if wrong:
        problems.append("pages of the parent: %s" % wrong)
    open(dir + "/measured", "w").close()
    for pid in children(root):
        status = os.waitpid(pid, 0)[1]
        if status:
            problems.append("process %d: status %x" % (pid, status))
    with open(dir + "/result.new", "w") as f:
        f.write("\n".join(problems) or "ok")
    os.rename(dir + "/result.new", dir + "/result")
`

const forkedProgram = `
def unmaps():
    call("munmap", START + SIZE // 2, SIZE // 4)
    return [(START, SIZE // 2), (START + SIZE * 3 // 4, SIZE // 4)]

def grows():
    call("mremap", START, SIZE, SIZE + 2 * MiB, 0)
    write(START + SIZE, 100)
    return [(START, SIZE + 2 * MiB)]

def gives_up():
    call("madvise", START + 5 * MiB, MiB, 4)  # MADV_DONTNEED

def replaces():
    new(START + 7 * MiB, MiB)
    write(START + 7 * MiB, 10, 3)

def protects():
    call("mprotect", START + 9 * MiB, MiB, 0)
    return [(START, 9 * MiB), (START + 10 * MiB, SIZE - 10 * MiB)]

def has_child():
    write(START + 11 * MiB, 200)
    child(lambda: write(START + 11 * MiB, 100, 2))

for change in (lambda: None, lambda: write(START, SIZE // PAGE, 50), unmaps, grows, gives_up, replaces, protects, has_child):
    child(change)
gives_up()  # what its children still have
child(lambda: None)
writing.start()
time.sleep(0.3)
before = memory(root)
open(dir + "/ready", "w").close()
while not os.path.exists(dir + "/check"):
    time.sleep(0.01)
after = memory(root)
print("%d KiB before, %d KiB after" % (before, after), flush=True)
finish([] if abs(after - before) <= before * 0.05 else ["memory: %d KiB before, %d KiB after" % (before, after)])
`

const unmappingProgram = `
for _ in range(3):
    child(lambda: None)
def unmapping():
    while not stop:
        call("munmap", START + SIZE // 2, SIZE // 4)
        time.sleep(random.random() / 50)
        new(START + SIZE // 2, SIZE // 4)
        write(START + SIZE // 2, random.randrange(9))
        time.sleep(random.random() / 50)
unmaps = threading.Thread(target=unmapping)
unmaps.start()
writing.start()
open(dir + "/ready", "w").close()
while not os.path.exists(dir + "/check"):
    time.sleep(0.01)
stop = True
unmaps.join()
finish([])
`

const forkingProgram = `
def moving():
    return "pagurus-test-%d" % root in open("/proc/self/cgroup").read()

child(lambda: None)
writing.start()
open(dir + "/ready", "w").close()
born = 0
while not os.path.exists(dir + "/check"):
    if moving() and born < 20:
        born += 1
        child(lambda: write(START, SIZE // PAGE, 500))
    time.sleep(0.005)
print("%d children were born" % born, flush=True)
finish([] if born > 1 else ["no children were born"])
`

const familiesProgram = `
def wrong(pages, known):
    return [page for page in pages if at(START + page * PAGE, 8)[:] != known[page]]

def live(known, depth):
    "changes memory and has children who do the same, until it is time to check"
    random.seed()
    pages, kids = range(0, SIZE // PAGE, 16), []
    while not os.path.exists(dir + "/check"):
        what = random.random()
        if what < 0.1 and depth < 2 and len(kids) < 3:
            pid = os.fork()
            if pid == 0:
                try:
                    os._exit(live(dict(known), depth + 1))
                except BaseException:
                    traceback.print_exc()
                os._exit(99)
            kids.append(pid)
        elif what < 0.13 and depth > 0:
            return 0  # whoever is below has another parent now
        elif what < 0.2:
            first = random.choice(pages)
            new(START + first * PAGE, 16 * PAGE)
            known[first] = bytes(8)
        else:
            for page in random.sample(pages, 20):
                at(START + page * PAGE, 8)[:] = known[page] = random.randbytes(8)
        for pid in list(kids):
            if os.waitpid(pid, os.WNOHANG)[0]:
                kids.remove(pid)
        time.sleep(0.01)
    if found := wrong(pages, known):
        with open(dir + "/wrong", "a") as f:
            f.write("process %d, depth %d: %d pages of %d; " % (os.getpid(), depth, len(found), len(pages)))
    for pid in kids:
        os.waitpid(pid, 0)
    return 0

libc.prctl(36, 1)  # PR_SET_CHILD_SUBREAPER
def ready():
    time.sleep(0.5)
    open(dir + "/ready", "w").close()
threading.Thread(target=ready).start()
live({page: at(START + page * PAGE, 8)[:] for page in range(0, SIZE // PAGE, 16)}, 0)
try:
    while True:
        os.wait()
except ChildProcessError:
    pass
with open(dir + "/result.new", "w") as f:
    f.write(open(dir + "/wrong").read() if os.path.exists(dir + "/wrong") else "ok")
os.rename(dir + "/result.new", dir + "/result")
`
