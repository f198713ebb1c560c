package task

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/parasite"
)

// Directories handles working directory, root (which comes later) and umask.
var Directories = kind.Process{
	Name:        "directories",
	DumpsInTurn: true,
	PartOf:      image.SharesDirectories,
	Dump:        dumpDirectories,
	Check: func(c *kind.Check, p *image.Process) {
		if p.CwdRemoved != nil {
			file.CheckRemoved(c, p.Cwd)
		}
		for _, path := range []string{p.Root, p.Cwd} {
			if path == p.Cwd && p.CwdRemoved != nil || !c.MayOpen(path, unix.O_PATH) {
				continue
			}
			var info os.FileInfo
			err := c.Seen.Try(func() (err error) {
				info, err = os.Stat(path)
				return err
			})
			switch {
			case errors.Is(err, os.ErrNotExist):
				f := &image.File{Kind: image.FileDirectory, Path: path, Identity: &image.Identity{Mode: unix.S_IFDIR}}
				file.Lack(c, f, migrate.CodeFileMissing, "create the directory on the destination", "directory %s does not exist on the destination", path)
			case err != nil || !info.IsDir():
				c.Block(migrate.CodeFileMissing, "create the directory on the destination", "directory %s", path)
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		if err := enter(r, unix.SYS_CHDIR, r.Process.Cwd, r.Process.CwdRemoved); err != nil {
			return err
		}
		r.Queue().Call(unix.SYS_UMASK, uintptr(r.Process.Umask))
		return nil
	},
}

// knownDirectories holds, for a root and a working directory, a process of the image that has them.
var knownDirectories = kind.PerImage(func() *map[[2]kstate.PathID]*image.Process { return &map[[2]kstate.PathID]*image.Process{} })

func dumpDirectories(d *kind.ProcessDump) error {
	if d.Seen == nil {
		return readDirectories(d)
	}
	p, key := d.Process, [2]kstate.PathID{d.Seen.Root, d.Seen.Cwd}
	known := (*knownDirectories(d))[key]
	if known != nil && !d.Verify {
		p.Root, p.Cwd, p.Umask = known.Root, known.Cwd, d.Seen.Umask
		return nil
	}
	if err := readDirectories(d); err != nil {
		return err
	}
	if p.Umask != d.Seen.Umask || known != nil && (known.Root != p.Root || known.Cwd != p.Cwd) {
		return fmt.Errorf("%w: the snapshot has another umask or directory", kind.ErrInexact)
	}
	if p.CwdRemoved == nil && len(d.Blockers) == 0 {
		(*knownDirectories(d))[key] = p
	}
	return nil
}

func readDirectories(d *kind.ProcessDump) error {
	status, err := d.Status(d.First())
	if err != nil {
		return err
	}
	d.Process.Umask = status.Umask
	for _, dir := range []struct {
		link string
		path *string
	}{{"root", &d.Process.Root}, {"cwd", &d.Process.Cwd}} {
		path, err := d.Proc.Link(dir.link)
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if dir.link == "cwd" && unix.Stat(d.Proc.Path(dir.link), &st) == nil {
			if d.Process.CwdRemoved, path = file.RemovedDirectory(path, &st); d.Process.CwdRemoved != nil {
				*dir.path = path
				continue
			}
		}
		*dir.path = path
		if !kind.SamePath(path, d.Proc.Path(dir.link), d.Proc.PID) {
			d.Block(migrate.CodeFileGone, "make the program change to an existing directory", "%s of process %d (%s) was removed, renamed or is hidden by a mount", dir.link, d.Proc.PID, path)
			*dir.path = "/"
		}
		file.Need(d.TreeDump, *dir.path)
	}
	return nil
}

// enter has the process make a call with a directory, which may be one that was removed, or that comes along.
func enter(r *kind.ProcessRestore, call uintptr, path string, removed *image.Removed) error {
	own, err := findDirectory(r.TreeRestore, r.Namespace.For(r.Process.PID), path, removed)
	if err != nil {
		return err
	}
	if own >= 0 && removed == nil {
		defer unix.Close(own)
	}
	if own < 0 && unix.Access(path, unix.X_OK) == nil { // then the skeleton may, too
		r.Queue().Add(func(b *parasite.Batch) { b.Call(call, b.String(path)) })
		return nil
	}
	if own < 0 {
		b := r.Batch()
		b.Call(call, b.String(path))
		if err := b.RunAll(r.Ctx); call != unix.SYS_CHDIR || !errors.Is(err, unix.EACCES) {
			return err
		}
		return file.EnterAsUser(r, path)
	}
	theirs, err := kind.Give(r.Ctx, r.Shell, own)
	if err != nil {
		return err
	}
	b := r.Batch()
	b.Call(call, b.String(kind.DescriptorPath(int(theirs))))
	b.Call(unix.SYS_CLOSE, theirs)
	return b.RunAll(r.Ctx)
}

// findDirectory opens a directory in the agent, or returns -1 if the skeleton can use its path. The restore owns a removed one.
func findDirectory(r *kind.TreeRestore, n kind.Namespace, path string, removed *image.Removed) (int, error) {
	r.Serial.Lock()
	defer r.Serial.Unlock()
	switch {
	case removed != nil:
		return file.RecreateDirectory(r, path, removed)
	case stage.StagedOf(r).Stage.Has(path):
		return file.OpenNamedIn(r, n, &image.File{Path: path}, unix.O_PATH|unix.O_DIRECTORY)
	case r.Rights != nil: // the skeleton is still root
		own, err := r.Rights.Find(r.Namespace.Path("/"), path, unix.O_DIRECTORY, unix.O_PATH)
		if err != nil {
			return -1, fmt.Errorf("directory %s: %w", path, err)
		}
		return own, nil
	}
	return -1, nil
}

// Root handles what the process takes for it. It is restored when no path has to be looked up any more, and by who may still
// change it (chroot(2)).
var Root = kind.Process{
	Name:           "root",
	RestoresInTurn: true,
	Needed:         func(_ *image.Image, p *image.Process) bool { return p.Root != "/" },
	PartOf:         image.SharesDirectories,
	Restore: func(r *kind.ProcessRestore) error {
		if r.Process.Root == "/" {
			return nil
		}
		return enter(r, unix.SYS_CHROOT, r.Process.Root, nil) // the working directory stays what it was
	},
}

// Personality handles execution domain flags of each thread (personality(2)).
var Personality = kind.Process{
	Name:    "personality",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.Personality = from.Personality }) {
			b := d.Batch(t.TID)
			get := b.Call(unix.SYS_PERSONALITY, unchangedPersonality)
			d.Then(func() error {
				flags, err := b.Result(get)
				t.Personality = uint64(flags)
				return err
			})
		}
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		own, _, _ := unix.Syscall(unix.SYS_PERSONALITY, unchangedPersonality, 0, 0) // which never fails
		return r.EachThread(func(b *parasite.Batch, t *image.Thread) {
			if t.Personality != uint64(own) { // which the shell has
				b.Call(unix.SYS_PERSONALITY, uintptr(t.Personality))
			}
		})
	},
}

// unchangedPersonality has personality(2) only tell what it is.
const unchangedPersonality = 0xffffffff

// Membarrier handles commands that a process has registered its intent to use; unless
// registered, they fail (membarrier(2)).
var Membarrier = kind.Process{
	Name:    "membarrier registrations",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		const getRegistrations = 1 << 9 // MEMBARRIER_CMD_GET_REGISTRATIONS, Linux 6.3
		b := d.Batch(d.First())
		get := b.Call(unix.SYS_MEMBARRIER, getRegistrations, 0, 0)
		d.Then(func() error {
			registered, err := b.Result(get)
			if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) {
				// The kernel cannot tell. Registering what it offers does no harm.
				registered, err = registerAll, nil
			}
			d.Process.Membarrier = uint64(registered)
			return err
		})
		return nil
	},
	Restore: registerBarriers,
}

// registerAll are the commands that register: GLOBAL_EXPEDITED, PRIVATE_EXPEDITED,
// PRIVATE_EXPEDITED_SYNC_CORE and PRIVATE_EXPEDITED_RSEQ.
const registerAll = 1<<2 | 1<<4 | 1<<6 | 1<<8
