package mirror

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A pair is a Sender that is connected to a Receiver.
type pair struct {
	t              *testing.T
	source, copied string
	cgroup         string // of the tree, if writes are tracked
	sender         *Sender
	receiver       *Receiver
	open           []OpenFile
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newReceiver(t testing.TB, source, staging string) *Receiver {
	pool, err := os.Open(staging)
	must(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	return NewReceiver(ReceiverConfig{
		Directories: []string{source}, Prefix: "n",
		Pool: func(string) (int, error) { return int(pool.Fd()), nil }, Differs: func(string) error { return nil },
	})
}

// newPair works below a directory. trackers may contain "writes" and "names".
func newPair(t *testing.T, below, trackers string) *pair {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	top, err := os.MkdirTemp(below, "mirror")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(top) })
	p := &pair{t: t, source: top + "/source", copied: top + "/" + RootName("n", 0)}
	must(t, os.Mkdir(p.source, 0o750))
	p.receiver = newReceiver(t, p.source, top)
	config := SenderConfig{Directories: []string{p.source}, Send: p.send}
	if strings.Contains(trackers, "writes") {
		config.Writes = p.trackWrites()
	}
	if strings.Contains(trackers, "names") {
		config.Names = dirwatch.New()
	}
	p.sender = NewSender(config)
	t.Cleanup(func() { must(t, p.sender.Close()) })
	return p
}

func (p *pair) trackWrites() *writetrack.Tracker {
	p.cgroup = testenv.Cgroup(p.t)
	tracker, err := writetrack.Start([]string{p.cgroup})
	testenv.Feature(p.t, 6, 1, err)
	return tracker
}

func (p *pair) send(_ context.Context, message []byte, _ bool) ([]bool, error) {
	return p.receiver.Apply(message)
}

// round returns the number of pages sent.
func (p *pair) round(final bool) (pages uint64) {
	p.t.Helper()
	runs, err := p.sender.Survey(p.t.Context(), p.open, final)
	must(p.t, err)
	for _, run := range runs {
		ranges, buf := []pageserver.Range{run.Range}, make([]byte, run.Pages*extent.PageSize)
		missing, err := p.sender.Read(run.Space, ranges, buf)
		if must(p.t, err); len(missing) == 0 {
			must(p.t, p.receiver.Write(run.Space, ranges, buf))
			pages += run.Pages
		}
	}
	wait, err := p.receiver.Finish()
	must(p.t, err)
	must(p.t, wait())
	return pages
}

func (p *pair) mustBeEqual() {
	p.t.Helper()
	if diff := cmp.Diff(describe(p.t, p.source), describe(p.t, p.copied)); diff != "" {
		p.t.Errorf("-source +copy:\n%s", diff)
	}
}

// describe lists everything that a copy has to preserve.
func describe(t *testing.T, top string) (lines []string) {
	first := make(map[inode]string) // name of each inode
	must(t, filepath.WalkDir(top, func(path string, _ os.DirEntry, err error) error {
		fd, openErr := fsmeta.Open(unix.AT_FDCWD, path, unix.O_PATH)
		must(t, err, openErr)
		defer unix.Close(fd)
		info, statErr := fsmeta.Stat(fd, "")
		attributes, err := fsmeta.Attributes(fsmeta.Path(fd))
		must(t, statErr, err)
		id := inode{info.Device, info.Inode}
		if _, ok := first[id]; !ok {
			first[id] = path[len(top):]
		}
		target, _ := os.Readlink(path)
		line := fmt.Sprintf("%q =%q %o %d:%d %d %v %s", path[len(top):], first[id], info.Mode, info.UID, info.GID, info.MTime, attributes, target)
		if info.Type() == unix.S_IFREG {
			file, openErr := os.Open(path)
			content, readErr := os.ReadFile(path)
			allocated, err := extent.Allocated(int(file.Fd()), info.Size, info.Used, extent.Of(0, info.Size))
			must(t, openErr, readErr, err, file.Close())
			line += fmt.Sprintf(" %d links, %d bytes %.4x %v", info.Links, info.Size, sha256.Sum256(content), allocated)
		}
		lines = append(lines, line)
		return nil
	}))
	return lines
}

// bytesRead is the total of this process.
func bytesRead(t *testing.T) (n int) {
	io, err := os.ReadFile("/proc/self/io")
	_, scanErr := fmt.Sscanf(string(io), "rchar: %d", &n)
	must(t, err, scanErr)
	return n
}

func TestLastRoundReadsOnlyChanges(t *testing.T) {
	p := newPair(t, "/dev/shm", "writes names")
	must(t, os.Mkdir(p.source+"/dir", 0o700), os.WriteFile(p.source+"/dir/large", make([]byte, 32<<20), 0o600))
	p.round(false)
	p.round(false)
	file, err := os.OpenFile(p.source+"/dir/large", os.O_WRONLY, 0)
	must(t, err)
	before, err := file.Stat()
	_, writeErr := file.WriteAt([]byte("changed"), 5<<20)
	must(t, err, writeErr, file.Close(), os.Chtimes(file.Name(), before.ModTime(), before.ModTime()), os.Rename(p.source+"/dir", p.source+"/renamed"))
	read := bytesRead(t)
	if pages := p.round(true); pages != 1 || bytesRead(t)-read > 1<<20 {
		t.Errorf("sent %d pages and read %d bytes for a change of one page", pages, bytesRead(t)-read)
	}
	p.mustBeEqual()
}

func TestAllocation(t *testing.T) {
	p := newPair(t, "/dev/shm", "")
	file, err := os.Create(p.source + "/file")
	must(t, err)
	_, err = file.Write(make([]byte, 1<<20))
	must(t, err, unix.Fallocate(int(file.Fd()), 0, 8<<20, 1<<20), unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 9<<20, 1<<20))
	testenv.Feature(t, 6, 5, unix.Cachestat(uint(file.Fd()), &unix.CachestatRange{}, &unix.Cachestat_t{}, 0))
	must(t, file.Close())
	p.round(true)
	if info, err := fsmeta.Stat(unix.AT_FDCWD, p.copied+"/file"); err != nil || info.Size != 9<<20 || info.Used != 3<<20 {
		t.Errorf("the copy has %d bytes and uses %d, want 9 and 3 MiB: %v", info.Size, info.Used, err)
	}
}

func TestInvalidOperations(t *testing.T) {
	const root, symlink, dir, fresh = firstNode, firstNode + 1, firstNode + 2, firstNode + 3
	valid := []op{
		{Kind: opRoot, Node: root, Name: "/source"},
		{Kind: opCreate, Node: symlink, Parent: root, Name: "link", Value: unix.S_IFLNK, Data: "dir"},
		{Kind: opCreate, Node: dir, Parent: root, Name: "dir", Value: unix.S_IFDIR},
	}
	for name, o := range map[string]op{
		"unrequested directory": {Kind: opRoot, Node: fresh, Name: "/other"},
		"name with a slash":     {Kind: opCreate, Node: fresh, Parent: root, Name: "link/x", Value: unix.S_IFREG},
		"parent directory":      {Kind: opCreate, Node: fresh, Parent: root, Name: "..", Value: unix.S_IFDIR},
		"link as parent":        {Kind: opCreate, Node: fresh, Parent: symlink, Name: "x", Value: unix.S_IFREG},
		"device":                {Kind: opCreate, Node: fresh, Parent: root, Name: "x", Value: unix.S_IFBLK},
		"name taken":            {Kind: opLink, Node: symlink, Parent: root, Name: "dir"},
		"moving the root":       {Kind: opLink, Node: root, Parent: dir, Name: "x"},
		"resizing a link":       {Kind: opResize, Node: symlink},
		"mode of a link":        {Kind: opMeta, Node: symlink, Meta: &fsmeta.Meta{Mode: unix.S_IFREG}},
		"freeing a named file":  {Kind: opFree, Node: dir},
		"unknown entry":         {Kind: opUnlink, Node: dir, Name: "dir"},
	} {
		message, err := encodeOps(append(slices.Clone(valid), o))
		must(t, err)
		if _, err := newReceiver(t, "/source", t.TempDir()).Apply(message); !errors.Is(err, errInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func FuzzDecodeOps(f *testing.F) {
	seed, err := encodeOps([]op{{Kind: opMeta, Node: firstNode, Name: "\xff", Meta: &fsmeta.Meta{Mode: 1}}})
	must(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, message []byte) {
		ops, err := decodeOps(message)
		if err != nil {
			return
		}
		encoded, encodeErr := encodeOps(ops)
		again, err := decodeOps(encoded)
		if must(t, encodeErr, err); !cmp.Equal(ops, again) {
			t.Errorf("%v became %v", ops, again)
		}
	})
}
