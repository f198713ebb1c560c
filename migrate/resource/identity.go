package resource

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// namespaces: a process moves only between the namespaces that its hosts'
// agents are in. Time namespaces are different on purpose: each shell is made
// in one that continues its clocks.
var namespaces = processKind{
	name: "namespaces",
	dump: func(d *ProcessDump) error {
		if err := d.checkNamespaces(fmt.Sprintf("process %d", d.Proc.PID), "ns/", "cgroup", "ipc", "mnt", "net", "pid", "pid_for_children", "user", "uts"); err != nil {
			return err
		}
		// What a thread can leave or unshare by itself.
		for i := range d.Process.Threads {
			tid := d.Process.Threads[i].TID
			if tid == d.first() {
				continue
			}
			if err := d.checkNamespaces(fmt.Sprintf("thread %d", tid), fmt.Sprintf("task/%d/ns/", tid), "cgroup", "ipc", "mnt", "net", "pid_for_children", "uts"); err != nil {
				return err
			}
			if err := d.checkTables(tid); err != nil {
				return err
			}
		}
		return nil
	},
}

// ownNamespaces are the names of those that this process is in. It stays there.
var ownNamespaces = sync.OnceValues(func() (map[string]string, error) {
	all := make(map[string]string)
	for _, ns := range append([]string{"pid_for_children"}, image.Namespaces...) {
		name, err := os.Readlink("/proc/self/ns/" + ns)
		if errors.Is(err, os.ErrNotExist) {
			continue // not in this kernel
		}
		if err != nil {
			return nil, err
		}
		all[ns] = name
	}
	return all, nil
})

// checkNamespaces compares those of a process or a thread with this process's.
func (d *ProcessDump) checkNamespaces(who, dir string, names ...string) error {
	for _, ns := range names {
		ours, err := d.hostNamespace(ns)
		if err != nil {
			return err
		}
		if ours == "" {
			continue
		}
		theirs, err := d.Proc.Link(dir + ns)
		if errors.Is(err, os.ErrNotExist) && ns == "pid_for_children" {
			theirs, err = "(empty)", nil // it has no name before the first child
		}
		if err != nil {
			return err
		}
		if ours != theirs {
			d.Block(migrate.CodeNamespace, "run the program in the same namespaces as the agent, outside any container or sandbox", "%s is in %s namespace %s, but the agent is in %s", who, ns, theirs, ours)
		}
	}
	current, err := d.Proc.Link(dir + "time")
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	children, err := d.Proc.Link(dir + "time_for_children")
	if err == nil && current != children {
		d.Block(migrate.CodeNamespace, "restart the program with this feature disabled", "%s has unshared a time namespace for its children", who)
	}
	return err
}

// checkTables looks for a thread that has unshared what all threads of a process
// have in common (unshare(2), CLONE_FILES and CLONE_FS): it is read and rebuilt
// once for all.
func (d *ProcessDump) checkTables(tid int) error {
	for kind, name := range map[int]string{kcmpFiles: "descriptor table", kcmpFS: "root, working directory and umask"} {
		order, err := kcmp(d.first(), tid, kind, 0, 0)
		if err != nil {
			return fmt.Errorf("comparing thread %d with process %d: %w", tid, d.Proc.PID, err)
		}
		if order != 0 {
			d.Block(migrate.CodeProcessState, "restart the program on the destination instead; all threads must share this state", "thread %d has its own %s (unshare(2))", tid, name)
		}
	}
	return nil
}

// directories: working directory, root (which comes later) and umask.
var directories = processKind{
	name:           "directories",
	dumpsInTurn:    true,
	restoresInTurn: true,
	partOf:         image.SharesDirectories,
	dump: func(d *ProcessDump) error {
		status, err := d.status(d.first())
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
				if d.Process.CwdRemoved, path = removedDirectory(path, &st); d.Process.CwdRemoved != nil {
					*dir.path = path
					continue
				}
			}
			*dir.path = path
			if !samePath(path, d.Proc.Path(dir.link), d.Proc.PID) {
				d.Block(migrate.CodeFileGone, "make the program change to an existing directory", "%s of process %d (%s) was removed, renamed or is hidden by a mount", dir.link, d.Proc.PID, path)
				*dir.path = "/"
			}
			d.need(*dir.path)
		}
		return nil
	},
	check: func(c *Check, p *image.Process) {
		for _, path := range []string{p.Root, p.Cwd} {
			if path == p.Cwd && p.CwdRemoved != nil || !c.mayOpen(path, unix.O_PATH) {
				continue
			}
			var info os.FileInfo
			err := c.Seen.try(func() (err error) {
				info, err = os.Stat(path)
				return err
			})
			switch {
			case errors.Is(err, os.ErrNotExist):
				f := &image.File{Kind: image.FileDirectory, Path: path, Identity: &image.Identity{Mode: unix.S_IFDIR}}
				c.lack(f, migrate.CodeFileMissing, "create the directory on the destination", "directory %s does not exist on the destination", path)
			case err != nil || !info.IsDir():
				c.Block(migrate.CodeFileMissing, "create the directory on the destination", "directory %s", path)
			}
		}
	},
	restore: func(r *ProcessRestore) error {
		if err := r.enter(unix.SYS_CHDIR, r.Process.Cwd, r.Process.CwdRemoved); err != nil {
			return err
		}
		b := r.batch()
		b.Call(unix.SYS_UMASK, uintptr(r.Process.Umask))
		return b.RunAll(r.Ctx)
	},
}

// enter has the process make a call with a directory, which may be one that was removed, or that comes along.
func (r *ProcessRestore) enter(call uintptr, path string, removed *image.Removed) error {
	own := -1
	var err error
	switch {
	case removed != nil:
		own, err = r.removedDirectory(path, removed)
	case r.Stage.Has(path):
		if own, err = r.openNamed(&image.File{Path: path}, unix.O_PATH|unix.O_DIRECTORY); err == nil {
			defer unix.Close(own)
		}
	case r.Rights != nil: // the shell is root yet
		if own, err = r.Rights.Find(seenBy(r.Init, "/"), path, unix.O_DIRECTORY, unix.O_PATH); err != nil {
			return fmt.Errorf("directory %s: %w", path, err)
		}
		defer unix.Close(own)
	}
	if err != nil {
		return err
	}
	if own < 0 {
		b := r.batch()
		b.Call(call, b.String(path))
		if err := b.RunAll(r.Ctx); call != unix.SYS_CHDIR || !errors.Is(err, unix.EACCES) {
			return err
		}
		return r.enterAsUser(path)
	}
	theirs, err := give(r.Ctx, r.Shell, own)
	if err != nil {
		return err
	}
	b := r.batch()
	b.Call(call, b.String(descriptorPath(int(theirs))))
	b.Call(unix.SYS_CLOSE, theirs)
	return b.RunAll(r.Ctx)
}

// root: what the process takes for it. It is restored when no path has to be looked up any more, and by who may still
// change it (chroot(2)).
var root = processKind{
	name:           "root",
	restoresInTurn: true,
	partOf:         image.SharesDirectories,
	restore: func(r *ProcessRestore) error {
		if r.Process.Root == "/" {
			return nil
		}
		return r.enter(unix.SYS_CHROOT, r.Process.Root, nil) // the working directory stays what it was
	},
}

// samePath reports whether a path leads to what a link of /proc leads to.
func samePath(path, link string, as ...int) bool {
	var a, b unix.Stat_t
	if statAs(as, path, &a) != nil || unix.Stat(link, &b) != nil {
		return false
	}
	return a.Dev == b.Dev && a.Ino == b.Ino
}

// personality: execution domain flags of each thread (personality(2)).
var personality = processKind{
	name: "personality",
	dump: func(d *ProcessDump) error {
		for i := range d.Process.Threads {
			t := &d.Process.Threads[i]
			b := d.batch(t.TID)
			get := b.Call(unix.SYS_PERSONALITY, unchangedPersonality)
			d.then(func() error {
				flags, err := b.Result(get)
				t.Personality = uint64(flags)
				return err
			})
		}
		return nil
	},
	restore: func(r *ProcessRestore) error {
		own, _, _ := unix.Syscall(unix.SYS_PERSONALITY, unchangedPersonality, 0, 0) // which never fails
		for i := range r.Process.Threads {
			t := &r.Process.Threads[i]
			if t.Personality == uint64(own) {
				continue // as the shell has it
			}
			if _, err := r.Shell.Thread(t.TID).Syscall(r.Ctx, unix.SYS_PERSONALITY, uintptr(t.Personality)); err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
		return nil
	},
}

// unchangedPersonality has personality(2) only tell what it is.
const unchangedPersonality = 0xffffffff

// membarrier: commands that a process has registered its intent to use; unless
// registered, they fail (membarrier(2)).
var membarrier = processKind{
	name: "membarrier registrations",
	dump: func(d *ProcessDump) error {
		const getRegistrations = 1 << 9 // MEMBARRIER_CMD_GET_REGISTRATIONS, Linux 6.3
		b := d.batch(d.first())
		get := b.Call(unix.SYS_MEMBARRIER, getRegistrations, 0, 0)
		d.then(func() error {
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
	restore: func(r *ProcessRestore) error {
		b := r.batch()
		for bit := range 32 {
			if command := uint64(1) << bit; r.Process.Membarrier&command&registerAll != 0 {
				b.Call(unix.SYS_MEMBARRIER, uintptr(command), 0, 0)
			}
		}
		// One that this kernel does not offer was not of use at the source's either.
		return b.Run(r.Ctx)
	},
}

// registerAll are the commands that register: GLOBAL_EXPEDITED, PRIVATE_EXPEDITED,
// PRIVATE_EXPEDITED_SYNC_CORE and PRIVATE_EXPEDITED_RSEQ.
const registerAll = 1<<2 | 1<<4 | 1<<6 | 1<<8

// uint64s reads numbers that a remote call has left in memory.
func uint64s(raw []byte) []uint64 {
	all := make([]uint64, len(raw)/8)
	for i := range all {
		all[i] = binary.NativeEndian.Uint64(raw[8*i:])
	}
	return all
}
