package mirror

import (
	"bufio"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

var builtWrites = flag.String("writes.program", "", "a static build of e2e/testdata/writes.c, for machines without a C compiler")

func writesProgram(t *testing.T) string {
	if *builtWrites != "" {
		return *builtWrites
	}
	program := filepath.Join(t.TempDir(), "writes")
	if out, err := exec.Command(testenv.Tool(t, "cc"), "-o", program, "../../../../e2e/testdata/writes.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return program
}

// optionalWays lists the ways that not every kernel and file system has, with those that must have them.
var optionalWays = map[string]string{
	"call_direct": "ext4 xfs btrfs", "call_zero": "ext4 xfs btrfs", "call_collapse": "ext4 xfs", "call_insert": "ext4 xfs",
	"call_reflink": "xfs btrfs", "ioctl_donate": "ext4", "compat_pwrite": "",
}

// another returns a pair with an empty directory. It borrows the trackers of p, which are slow to start.
func (p *pair) another(t *testing.T) *pair {
	top, err := os.MkdirTemp(filepath.Dir(p.source), "pair")
	must(t, err, os.Mkdir(top+"/source", 0o750))
	t.Cleanup(func() { must(t, os.RemoveAll(top)) })
	q := &pair{t: t, source: top + "/source", copied: top + "/" + RootName("n", 0), cgroup: p.cgroup}
	q.receiver = newReceiver(t, q.source, top)
	config := p.sender.config
	config.Directories, config.Send = []string{q.source}, q.send
	q.sender = NewSender(config)
	q.sender.began = time.Now().Add(time.Hour) // the files count as old
	if config.Writes != nil {
		_, err = config.Writes.Take()
		must(t, err)
	}
	return q
}

// settle makes rounds until no file is compared merely because it is new.
func (p *pair) settle() {
	for recent := true; recent; {
		p.round(false)
		recent = false
		for _, n := range p.sender.nodes {
			if n.kind == unix.S_IFREG && n.ctime == 0 {
				p.sender.markName(n.links[0].dir, n.links[0].name)
				recent = true
			}
		}
	}
	clear(p.sender.touched)
}

// startWriter runs the program in the pair's cgroup. finish has it write, and returns what it printed.
func (p *pair) startWriter(program string, seed int, ways string) (finish func() (said []string)) {
	t, control := p.t, filepath.Dir(p.source)
	cmd := exec.Command(program, p.source, control, fmt.Sprint(seed), ways)
	if p.cgroup != "" {
		group, err := os.Open(p.cgroup)
		must(t, err)
		defer group.Close()
		cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	}
	out, err := cmd.StdoutPipe()
	must(t, err, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	lines := bufio.NewScanner(out)
	await := func(last string) (said []string) {
		for lines.Scan() {
			if lines.Text() == last {
				return said
			}
			said = append(said, lines.Text())
		}
		t.Fatalf("the writer has exited: %q", said)
		return nil
	}
	await("ready")
	must(t, p.sender.NoteMappings(cmd.Process.Pid, func(uint64) bool { return true }))
	return func() []string {
		must(t, os.WriteFile(control+"/stop", nil, 0o600))
		return await("done")
	}
}

// Each way of writing is tested alone, because one that has everything compared would hide the others.
func TestEveryWayOfWriting(t *testing.T) {
	testenv.Long(t)
	program := writesProgram(t)
	ways, err := exec.Command(program).Output()
	must(t, err)
	for _, kind := range testenv.FileSystems {
		for _, trackers := range []string{"writes+names", "names"} {
			t.Run(kind+"/"+trackers, func(t *testing.T) {
				first := newPair(t, testenv.FileSystem(t, kind), trackers)
				for seed, way := range strings.Fields(string(ways)) {
					t.Run(way, func(t *testing.T) {
						p := first.another(t)
						finish := p.startWriter(program, seed, way)
						p.settle()
						before := describe(t, p.source)
						required, optional := optionalWays[way]
						if said := finish(); len(said) > 0 && (!optional || strings.Contains(required, kind)) || len(said) == 0 && slices.Equal(before, describe(t, p.source)) {
							t.Errorf("the file was not modified: %q", said)
						}
						p.round(true)
						p.mustBeEqual()
					})
				}
			})
		}
	}
}

// The tree's calls cost a comparison of the files that they can have modified, and of no others.
func TestUnmodifiedFilesAreNotRead(t *testing.T) {
	program := writesProgram(t)
	first := newPair(t, testenv.FileSystem(t, "tmpfs"), "writes names")
	for _, ways := range []string{"call_pwrite", "aio_write", "link_chmod", "new_mremap", "old_mprotect", "uring_write"} {
		t.Run(ways, func(t *testing.T) {
			const size = 16 << 20
			p := first.another(t)
			must(t, os.WriteFile(p.source+"/cold", make([]byte, size), 0o600))
			finish := p.startWriter(program, 0, ways)
			p.settle()
			finish()
			before := bytesRead(t)
			if p.round(true); bytesRead(t)-before > size/2 {
				t.Errorf("the last round read %d bytes", bytesRead(t)-before)
			}
			p.mustBeEqual()
		})
	}
}

// overwrite modifies a file and restores its modification time.
func overwrite(t *testing.T, path string, at int64) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	must(t, err)
	before, err := file.Stat()
	_, writeErr := file.WriteAt([]byte(path), at)
	must(t, err, writeErr, file.Close(), os.Chtimes(path, before.ModTime(), before.ModTime()))
}

func TestBtrfsSubvolumes(t *testing.T) {
	p := newPair(t, testenv.FileSystem(t, "btrfs"), "writes names")
	var files []string
	inodes := make(map[uint64]bool)
	for _, name := range []string{"/a", "/b", "/c"} {
		file := p.source + name + "/file"
		must(t, exec.Command(testenv.Tool(t, "btrfs"), "subvolume", "create", p.source+name).Run(), os.WriteFile(file, make([]byte, 1<<20), 0o600))
		info, err := fsmeta.Stat(unix.AT_FDCWD, file)
		must(t, err)
		files, inodes[info.Inode] = append(files, file), true
	}
	if len(inodes) != 1 {
		t.Fatalf("the files have different inode numbers: %v", inodes)
	}
	p.settle()
	for ; len(files) > 0; files = files[:len(files)-1] {
		for i, file := range files {
			overwrite(t, file, int64(len(files)<<16+i<<12))
			p.round(true)
			p.mustBeEqual()
		}
		must(t, os.Remove(files[len(files)-1])) // the others remain watched
		p.round(true)
	}
}

// A write through an overlay names the overlay's inode, not that in the upper directory.
func TestOverlayInsideCarriedDirectory(t *testing.T) {
	p := newPair(t, testenv.FileSystem(t, "tmpfs"), "names")
	top := filepath.Dir(p.source)
	must(t, os.Mkdir(p.source+"/upper", 0o700), os.Mkdir(top+"/work", 0o700), os.Mkdir(top+"/lower", 0o700), os.Mkdir(top+"/merged", 0o700))
	must(t, unix.Mount("overlay", top+"/merged", "overlay", 0, fmt.Sprintf("lowerdir=%[1]s/lower,upperdir=%[1]s/source/upper,workdir=%[1]s/work", top)))
	defer func() { must(t, unix.Unmount(top+"/merged", 0)) }()
	must(t, os.WriteFile(top+"/merged/file", make([]byte, 1<<20), 0o600))
	p.sender.config.Writes = p.trackWrites()
	p.settle()
	overwrite(t, top+"/merged/file", 1<<16)
	p.round(true)
	p.mustBeEqual()
}
