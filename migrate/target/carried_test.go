package target_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// carriedProgram works with files in a directory that its new host does not know, and compares all of them with what
// they must be when it is told to.
const carriedProgram = `
import fcntl, mmap, os, random, sys, time, traceback
own, dir = sys.argv[1:]
os.mkdir(own + "/work"); os.chmod(own + "/work", 0o710)
os.mkdir(own + "/other")
os.chdir(own + "/work")

data = open("data", "w+b", buffering=0)
model = bytearray(random.randbytes(3 << 20))
data.write(model); data.truncate(5000 << 10)
model += bytes((5000 << 10) - len(model))
log = open("log", "a", buffering=1); lines = 0
shared = open("shared", "w+b", buffering=0); shared.truncate(100_000)
memory = mmap.mmap(shared.fileno(), 100_000); mirror = bytearray(100_000)
moving = open("moving", "w+b", buffering=0); names = [own + "/work/moving", own + "/other/moved", own + "/other/again"]; name = 0
first = open("first", "w+b", buffering=0); os.link("first", own + "/other/second"); second = open(own + "/other/second", "rb", buffering=0)
removed = open("removed", "w+b", buffering=0); os.unlink("removed")
sparse = open("sparse", "w+b", buffering=0); sparse.seek(200 << 20); sparse.write(b"the end")
with open("read", "w") as f: f.write("what it says")
os.chown("read", 12, 34); os.chmod("read", 0o4751); os.setxattr("read", "trusted.note", b"\x00kept"); os.utime("read", ns=(10**18 + 1, 10**18 + 7))
read = open("read"); read.seek(5)
path = os.open("read", os.O_PATH)
fcntl.lockf(data, fcntl.LOCK_EX, 10, 5)
journal = None

def check(what, got, wanted):
    if got != wanted: raise Exception("%s is %.200r instead of %.200r" % (what, got, wanted))

try:
    print("ready", flush=True)
    while not os.path.exists(dir + "/check"):
        for _ in range(20):
            at, piece = random.randrange(len(model) - 3000), random.randbytes(random.randrange(3000))
            os.pwrite(data.fileno(), piece, at); model[at:at + len(piece)] = piece
        at = random.randrange(100_000); memory[at] = mirror[at] = random.randrange(256)
        log.write("%d\n" % lines); lines += 1
        os.pwrite(moving.fileno(), b"%d" % lines, 0)
        os.rename(names[name], names[(name + 1) % 3]); name = (name + 1) % 3
        first.write(b"x")
        os.pwrite(removed.fileno(), b"%d" % lines, 5000)
        if journal: journal.close(); os.unlink("journal")
        journal = open("journal", "w+b", buffering=0); journal.write(b"%d" % lines)
        time.sleep(0.001)
    def content(name):
        with open(own + name, "rb") as f: return f.read()
    def same(file, name): check(name, os.path.samestat(os.fstat(file.fileno()), os.stat(own + name)), True)
    check("cwd", os.getcwd(), own + "/work")
    check("mode of the directory", os.stat(".").st_mode & 0o7777, 0o710)
    check("data", os.pread(data.fileno(), len(model) + 1, 0), bytes(model)); same(data, "/work/data")
    check("data by name", content("/work/data"), bytes(model))
    check("position", data.seek(0, 1), 3 << 20)
    check("log", content("/work/log"), b"".join(b"%d\n" % n for n in range(lines))); same(log, "/work/log")
    check("log's flags", fcntl.fcntl(log, fcntl.F_GETFL) & os.O_APPEND, os.O_APPEND)
    check("shared memory", memory[:], bytes(mirror)); check("shared file", content("/work/shared"), bytes(mirror))
    memory[7] = 77; check("store to shared memory", os.pread(shared.fileno(), 1, 7), b"M")
    check("renamed", os.pread(moving.fileno(), 100, 0), b"%d" % lines); same(moving, names[name][len(own):])
    check("its name", os.readlink("/proc/self/fd/%d" % moving.fileno()), names[name])
    check("links", os.fstat(first.fileno()).st_nlink, 2); same(first, "/work/first"); same(second, "/other/second"); same(second, "/work/first")
    check("second name", os.readlink("/proc/self/fd/%d" % second.fileno()), own + "/other/second")
    first.write(b"end"); check("by the second", second.read()[-4:], b"xend")
    check("removed", os.pread(removed.fileno(), 100, 5000), b"%d" % lines); check("its links", os.fstat(removed.fileno()).st_nlink, 0)
    st = os.fstat(sparse.fileno())
    check("sparse", (st.st_size, st.st_blocks < 1000, os.pread(sparse.fileno(), 100, 200 << 20)), ((200 << 20) + 7, True, b"the end"))
    check("read", read.read(), "it says")
    st = os.stat("read")
    check("properties", (st.st_mode & 0o7777, st.st_uid, st.st_gid, st.st_mtime_ns), (0o4751, 12, 34, 10**18 + 7))
    check("attribute", os.getxattr("read", "trusted.note"), b"\x00kept")
    check("path descriptor", os.path.samestat(os.fstat(path), st), True)
    check("journal", content("/work/journal"), b"%d" % lines); same(journal, "/work/journal")
    here = sorted(os.listdir(own + "/work") + os.listdir(own + "/other"))
    check("directories", here, sorted(["data", "first", "journal", "log", "read", "second", "shared", "sparse", os.path.basename(names[name])]))
    said = "fine"
except BaseException: said = traceback.format_exc()
with open(dir + "/new", "w") as f: f.write(said)
os.rename(dir + "/new", dir + "/result")
time.sleep(1000)
`

// Files that the destination lacks go along, whatever the program does with them meanwhile.
func TestCarryFiles(t *testing.T) {
	for name, dies := range map[string]bool{"committed": false, "committed by another agent": true} {
		t.Run(name, func(t *testing.T) {
			host := newSource(t)
			own, dir := t.TempDir(), t.TempDir()
			pid, _ := startScript(t, carriedProgram, own, dir)
			d := newDestination(t)
			d.owns(own)
			d.dies = dies
			options := migrate.Options{Verify: true, CarryFiles: migrate.CarryMissing}.WithDefaults()
			rehearsal := options
			rehearsal.Rehearse = true
			d.move(host, pid, rehearsal)
			if left := d.tree(own); len(left) > 0 {
				t.Errorf("a rehearsal has left %v", left)
			}
			second := newDestination(t)
			second.owns(own)
			second.dies = dies
			second.move(host, pid, options)
			before := tree(t, own)
			if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			await(t, func() bool { _, err := os.Stat(filepath.Join(dir, "result")); return err == nil })
			if said := read(t, filepath.Join(dir, "result")); said != "fine" {
				t.Errorf("the program says: %s", said)
			}
			if diff := cmp.Diff(before, tree(t, own)); diff != "" || len(before) != 11 && len(before) != 10 { // it may have stopped between two journals
				t.Errorf("the source's %d files: %s", len(before), diff)
			}
		})
	}
}

// The files of a shell that is killed just before it runs stay, but that of its socket.
func TestCarriedSocketWithdrawn(t *testing.T) {
	host, own := newSource(t), t.TempDir()
	pid, _ := startScript(t, `import os, socket, sys, time
os.mkdir(sys.argv[1] + "/work")
f, s = open(sys.argv[1] + "/work/file", "w"), socket.socket(socket.AF_UNIX)
s.bind(sys.argv[1] + "/work/s"), s.listen()
print("ready", flush=True)
time.sleep(1000)`, own)
	d := newDestination(t)
	d.owns(own)
	there := func(name string) bool {
		_, err := os.Lstat(fmt.Sprintf("/proc/%d/root%s/work/%s", d.pid, own, name))
		return err == nil
	}
	d.dies, d.killed, d.prepared = true, true, func() {
		d.do(order{Do: "commit in part"})
		if err := freezer.At(filepath.Join(d.groups, "test")).Kill(); err != nil || !there("s") {
			t.Errorf("its socket has not come, or %v", err)
		}
	}
	d.move(host, pid, migrate.Options{CarryFiles: migrate.CarryMissing}.WithDefaults())
	if there("s") || !there("file") {
		t.Errorf("there are %v", d.tree(own))
	}
}

// A program that the destination does not have goes along.
func TestCarryProgram(t *testing.T) {
	host := newSource(t)
	own := filepath.Join(t.TempDir(), "own")
	if err := os.Mkdir(own, 0o755); err != nil {
		t.Fatal(err)
	}
	w := &workload{t: t, question: filepath.Join(t.TempDir(), "question")}
	program := buildWorkload(t, own)
	w.pid = startProgram(t, filepath.Join(t.TempDir(), "log"), program, "memory", "-size", "8MiB", "-ask", w.question)
	w.ask()
	d := newDestination(t)
	d.owns(own)
	options := migrate.Options{Verify: true}.WithDefaults()
	a := d.do(order{Do: "reserve", Inventory: inventoryOf(t, host, w.pid, options), Options: options})
	if len(a.Blockers) != 1 || a.Blockers[0].Code != migrate.CodeFileMissing || !strings.Contains(a.Blockers[0].Hint, "--carry-files") {
		t.Errorf("without its program: %v", a.Blockers)
	}
	options.CarryFiles = migrate.CarryMissing
	d.move(host, w.pid, options)
	w.ask()
	if exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", d.arrived(w.pid))); err != nil || exe != program {
		t.Errorf("its program is %s, %v", exe, err)
	}
	if there, here := read(t, d.root(program)), read(t, program); there != here {
		t.Errorf("the program there has %d bytes, here %d, or others", len(there), len(here))
	}
}

// A different file is left alone, unless it is to be replaced.
func TestCarryOver(t *testing.T) {
	host := newSource(t)
	own := t.TempDir()
	const script = `
import os, sys, time
f = open(sys.argv[1] + "/file", "w+"); f.write("the process's"); f.flush()
print("ready")
time.sleep(1000)
`
	pid, _ := startScript(t, script, own)
	d := newDestination(t)
	d.owns(own)
	other := d.root(filepath.Join(own, "file"))
	if err := os.WriteFile(other, []byte("somebody's"), 0o600); err != nil {
		t.Fatal(err)
	}
	options := migrate.Options{CarryFiles: migrate.CarryMissing}.WithDefaults()
	a := d.do(order{Do: "reserve", Inventory: inventoryOf(t, host, pid, options), Options: options})
	if len(a.Blockers) != 1 || a.Blockers[0].Code != migrate.CodeFileNotShared || !strings.Contains(a.Blockers[0].Hint, "--carry-files=overwrite") {
		t.Errorf("over a different file: %v", a.Blockers)
	}
	options.CarryFiles, options.Rehearse = migrate.CarryOverwrite, true
	d.move(host, pid, options)
	if is := read(t, other); is != "somebody's" {
		t.Errorf("a rehearsal has made %q of it", is)
	}
	second := newDestination(t)
	second.owns(own)
	other = second.root(filepath.Join(own, "file"))
	if err := os.WriteFile(other, []byte("somebody's"), 0o600); err != nil {
		t.Fatal(err)
	}
	options.Rehearse = false
	second.move(host, pid, options)
	if is := read(t, other); is != "the process's" {
		t.Errorf("it is %q", is)
	}
}

// A directory goes along with all that is in it, as it is when the process stands still.
func TestCarryDirectory(t *testing.T) {
	host := newSource(t)
	own := t.TempDir()
	const script = `
import os, sys, time
top = sys.argv[1] + "/app"
os.makedirs(top + "/empty"); os.makedirs(top + "/deep/er"); os.chmod(top + "/empty", 0o1777); os.chown(top + "/deep", 12, 34)
os.symlink("deep/er", top + "/link"); os.symlink("nowhere", top + "/dangling"); os.lchown(top + "/link", 12, 34)
for n in range(300):
    with open(top + "/deep/er/%d" % n, "w") as f: f.write("x" * n)
device = os.stat(top).st_dev
def still_here(): # or it is on the other host, and leaves everything as it is
    while os.stat(top).st_dev != device: time.sleep(1)
def write(name, mode, text):
    still_here()
    with open(top + name, mode) as f: f.write(text)
print("ready")
n = 0
while True:
    n += 1
    write("/count", "w", str(n))
    still_here(); os.rename(top + "/count", top + "/deep/count")
    write("/deep/er/%d" % (n % 300), "a", "y")
    still_here()
    if n > 50: os.remove(top + "/deep/%d" % (n - 50))
    write("/deep/%d" % n, "w", "z")
    still_here(); os.symlink("deep/%d" % n, top + "/next")
    still_here(); os.rename(top + "/next", top + "/newest")
    time.sleep(0.002)
`
	pid, _ := startScript(t, script, own)
	options := migrate.Options{CarryFiles: migrate.CarryMissing, CarryDirectories: []string{own + "/app"}, Rehearse: true}.WithDefaults()
	d := newDestination(t)
	d.owns(own)
	d.move(host, pid, options)
	if left := d.tree(own); len(left) > 0 {
		t.Errorf("a rehearsal has left %v", left)
	}
	second := newDestination(t)
	second.owns(own)
	options.Rehearse = false
	second.reserve(inventoryOf(t, host, pid, options), options)
	var there []string
	second.take(host, pid, options, func() { there = tree(t, own) })
	arrived := strconv.Itoa(second.arrived(pid))
	// It sleeps for long when it has finished what it was about to do: that is one file, or one and its old name.
	await(t, func() bool { return strings.Contains(read(t, "/proc/"+arrived+"/wchan"), "nanosleep") })
	here := second.tree(own)
	others := slices.DeleteFunc(slices.Clone(here), func(file string) bool { return slices.Contains(there, file) })
	if len(there) < 310 || len(others) > 1 || len(here) < len(there)-1 || len(here) > len(there)+1 {
		t.Errorf("there are %d files of %d; others are %q", len(here), len(there), others)
	}
	if diff := cmp.Diff(there, tree(t, own)); diff != "" {
		t.Errorf("the source's have changed: %s", diff)
	}
}

// What is around files comes along, too, and the program does not hear of how it does.
func TestCarrySurroundings(t *testing.T) {
	host := newSource(t)
	own, dir := t.TempDir(), t.TempDir()
	const script = `
import ctypes, os, socket, struct, sys, time, traceback
own, dir = sys.argv[1:]
os.mkdir(own + "/app"); os.chdir(own + "/app"); os.mkdir("empty"); os.symlink("data", "link")
data = open("data", "w+b", buffering=0); data.write(b"content")
inner, link = os.open("empty", os.O_RDONLY), os.open("link", os.O_PATH | os.O_NOFOLLOW)
listener = socket.socket(socket.AF_UNIX); listener.bind(own + "/app/socket"); listener.listen()
libc = ctypes.CDLL(None)
inotify = libc.inotify_init1(os.O_NONBLOCK)
changes = 0xfc6 # of files, names and attributes
watches = [libc.inotify_add_watch(inotify, path.encode(), changes) for path in (own, own + "/app", own + "/app/data")]

def check(what, got, wanted):
    if got != wanted: raise Exception("%s is %.200r instead of %.200r" % (what, got, wanted))
def events():
    try: return os.read(inotify, 10000)
    except BlockingIOError: return b""

print("ready", flush=True)
while not os.path.exists(dir + "/check"): time.sleep(0.01)
try:
    check("events", events(), b"")
    check("cwd", os.getcwd(), own + "/app")
    check("inner directory", os.readlink("/proc/self/fd/%d" % inner), own + "/app/empty")
    check("link", os.readlink("", dir_fd=link), "data")
    with open(own + "/app/link", "rb") as f: check("content", f.read(), b"content")
    os.mkdir("new"); check("event", events()[:12], struct.pack("iII", watches[1], 0x40000100, 0))
    data.write(b"more"); check("event", struct.unpack("iI", events()[:8]), (watches[1], 2)) # of the directory first
    client = socket.socket(socket.AF_UNIX); client.connect(own + "/app/socket"); listener.accept()[0].send(b"hello")
    check("connection", client.recv(10), b"hello")
    check("directory", sorted(os.listdir()), ["data", "empty", "link", "new", "socket"])
    said = "fine"
except BaseException: said = traceback.format_exc()
with open(dir + "/new", "w") as f: f.write(said)
os.rename(dir + "/new", dir + "/result")
time.sleep(1000)
`
	pid, _ := startScript(t, script, own, dir)
	d := newDestination(t)
	d.owns(own)
	d.move(host, pid, migrate.Options{CarryFiles: migrate.CarryMissing}.WithDefaults())
	if err := os.WriteFile(filepath.Join(dir, "check"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	await(t, func() bool { _, err := os.Stat(filepath.Join(dir, "result")); return err == nil })
	if said := read(t, filepath.Join(dir, "result")); said != "fine" {
		t.Errorf("the program says: %s", said)
	}
}

// move makes the shell there, and moves a process.
func (d *destination) move(host *source.Host, pid int, options migrate.Options) {
	d.t.Helper()
	d.reserve(inventoryOf(d.t, host, pid, options), options)
	d.take(host, pid, options, func() {})
}

// owns gives the destination a file system of its own at a path.
func (d *destination) owns(path string) {
	d.t.Helper()
	if a := d.do(order{Do: "own", Path: path}); a.Error != "" {
		d.t.Fatal(a.Error)
	}
}

// root is where a path of the destination is found from here.
func (d *destination) root(path string) string { return fmt.Sprintf("/proc/%d/root%s", d.pid, path) }

// tree lists all that is below a directory of the destination.
func (d *destination) tree(path string) []string { return tree(d.t, d.root(path)) }

func tree(t *testing.T, top string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == top {
			return err
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		if e.IsDir() {
			st.Size, st.Mtim = 0, unix.Timespec{} // of what was done in it
		}
		to, _ := os.Readlink(path) // if it is a link
		all = append(all, fmt.Sprintf("%s %o %d:%d %d %v %s", strings.TrimPrefix(path, top), st.Mode, st.Uid, st.Gid, st.Size, st.Mtim, to))
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	slices.Sort(all)
	return all
}
