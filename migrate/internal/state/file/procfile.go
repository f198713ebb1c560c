package file

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
)

// ProcFile handles files in which the kernel tells something, in /proc and /sys. Who reads them is told
// of the host that it is on.
var ProcFile = kind.File{
	Dump: nil, // found out by RegularFile
	Check: func(c *kind.Check, f *image.File) {
		if processOf(f.Path) != 0 || !c.MayOpen(f.Path, f.Flags) {
			return
		}
		if _, err := os.Stat(f.Path); err != nil {
			c.Block(migrate.CodeFileMissing, "make the program close the namespace descriptor, or choose a host that supports this namespace type", "%s", f.Path)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		if tid, number, ok := parseFDInfoPath(f.Path); ok {
			return openFDInfo(r, f, tid, number)
		}
		fd, err := openKernelFile(r, f)
		if err != nil {
			return 0, err
		}
		if f.Position > 0 {
			if _, err := unix.Seek(fd, f.Position, unix.SEEK_SET); err != nil {
				return 0, errors.Join(fmt.Errorf("seeking to %d: %w", f.Position, err), unix.Close(fd))
			}
		}
		return fd, nil
	},
	Connect: seekFDInfo,
}

func openKernelFile(r *kind.TreeRestore, f *image.File) (int, error) {
	if r.Rights == nil {
		return unix.Open(r.NamespaceOf(f).Path(f.Path), f.Flags|unix.O_CLOEXEC, 0)
	}
	at, err := r.Rights.Find(r.Namespace.Path("/"), f.Path, f.Flags&kind.PathFlags, f.Flags)
	if err != nil {
		return -1, err
	}
	return kind.ReopenAs(r.Rights, at, f.Flags)
}

// GroupFile handles a limit or figure of the control group that the process is in. Go's programs have
// theirs open as long as they run, to know how many processors they may use.
var GroupFile = kind.File{
	Dump: nil, // found out by RegularFile
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		path, err := groupFilePath(r.Image.Processes[0].PID, f.Path)
		if err != nil {
			return 0, err
		}
		if path != "" {
			return r.Rights.Open(path, f.Flags|unix.O_CLOEXEC)
		}
		// Nothing here says that. What the source has said stands.
		memory, err := unix.MemfdCreate(f.Path, unix.MFD_CLOEXEC)
		if err != nil {
			return 0, err
		}
		defer unix.Close(memory)
		if _, err := unix.Write(memory, f.Text); err != nil {
			return 0, err
		}
		return unix.Open(kind.DescriptorPath(memory), f.Flags|unix.O_CLOEXEC, 0)
	},
}

// dumpKernelFile notes one that is only read. Others may have been told something by the program.
func dumpKernelFile(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fs int64) error {
	path, _ := procfs.CutDeleted(o.Link)
	pid := processOf(path)
	foreign := pid != 0 && !ns.KnowsThread(d.TreeDump, pid)
	if f.Flags&unix.O_ACCMODE != unix.O_RDONLY || foreign {
		d.Block(migrate.CodeDescriptor, "make the program close it: the file is specific to the source host's kernel", "%v is %s", o, o.Link)
		f.Kind, f.Path = image.FileDevice, os.DevNull // so that reading can go on
		return nil
	}
	if !kind.IsGroupFile(fs) {
		f.Kind, f.Path = image.FileKernel, path
		if pid == 0 {
			d.Warn(migrate.CodeDegraded, "", "%v (%s) will describe the destination host after the migration", o, path)
		}
		return nil
	}
	f.Kind, f.Path = image.FileGroup, filepath.Base(path)
	var err error
	f.Text, err = os.ReadFile(o.Path())
	if errors.Is(err, unix.ENODEV) || errors.Is(err, os.ErrNotExist) {
		return nil // the group is gone
	}
	return err
}

// processOf is the process that a file of /proc is about, or 0.
func processOf(path string) int {
	rest, ok := strings.CutPrefix(path, "/proc/")
	if !ok {
		return 0
	}
	name, _, _ := strings.Cut(rest, "/")
	pid, err := strconv.Atoi(name)
	if err != nil {
		return 0
	}
	return pid
}

// groupFilePath finds a file of the control group that a process is in, or of the nearest one above
// that has it: its limits count, too. It is empty if there is none.
func groupFilePath(pid int, name string) (string, error) {
	groups, err := cgroup.Of(pid)
	for _, g := range groups {
		for dir := range g.Upwards() {
			path := filepath.Join(dir, name)
			if _, err := os.Stat(path); err == nil {
				return path, nil
			}
		}
	}
	return "", err
}
