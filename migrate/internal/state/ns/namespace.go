package ns

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// NamespaceFile handles a descriptor of a namespace (namespaces(7)). One of the host's own becomes the new host's.
var NamespaceFile = kind.File{
	Dump: nil, // found out by RegularFile
	Check: func(c *kind.Check, f *image.File) {
		if _, err := os.Stat("/proc/self/ns/" + f.Path); err != nil {
			c.Block(migrate.CodeFileMissing, "make the program close the namespace descriptor, or choose a host that supports this namespace type", "the destination kernel does not support %s namespaces", f.Path)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		pid := cmp.Or(f.Of, r.NamespaceOf(f).PID())
		return unix.Open(procfs.Process{PID: pid}.Path("ns/"+f.Path), f.Flags|unix.O_CLOEXEC, 0)
	},
}

// DumpNamespace notes one that the host is in or, as each process that moves has a time namespace of its own, the process.
func DumpNamespace(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	f.Kind = image.FileNamespace
	f.Path, _, _ = strings.Cut(o.Link, ":") // as in "net:[4026531840]"
	if theirs, err := d.Proc.Link("ns/" + f.Path); err == nil && theirs == o.Link && f.Path == "time" {
		f.Of = d.Proc.PID
		return nil
	}
	ours, err := hostNamespace(d, f.Path)
	if err != nil {
		return fmt.Errorf("reading the namespaces of this host: %w", err)
	}
	if ours != o.Link {
		d.Block(migrate.CodeNamespace, "make the program close it before the migration", "%v is %s, which is not one of the host's namespaces", o, o.Link)
		return nil
	}
	d.Warn(migrate.CodeDegraded, "", "%v (%s) will refer to the destination's namespace", o, o.Link)
	return nil
}

// Namespaces handles a process moves only between the namespaces that its hosts'
// agents are in. Time namespaces are different on purpose: each shell is made
// in one that continues its clocks.
var Namespaces = kind.Process{
	Name:           "namespaces",
	Refresh:        checkEmpty,
	Restore:        func(r *kind.ProcessRestore) error { return errors.Join(checkBeside(r), restoreEmpty(r)) },
	RestoresInTurn: true,
	Needed:         func(_ *image.Image, p *image.Process) bool { return len(p.EmptyNamespaces) > 0 || p.Beside != 0 },
	Dump: func(d *kind.ProcessDump) error {
		d.Process.EmptyNamespaces = nil
		if err := errors.Join(checkOrphan(d), noteUnit(d)); err != nil {
			return err
		}
		if err := checkNamespaces(d, fmt.Sprintf("process %d", d.Proc.PID), "ns/", "cgroup", "ipc", "mnt", "net", "pid", "pid_for_children", "user", "uts"); err != nil {
			return err
		}
		// What a thread can leave or unshare by itself.
		for t := range d.Distinct(nil) {
			tid := t.TID
			if tid == d.First() {
				continue
			}
			if err := checkNamespaces(d, fmt.Sprintf("thread %d", tid), fmt.Sprintf("task/%d/ns/", tid), "cgroup", "ipc", "mnt", "net", "pid_for_children", "uts"); err != nil {
				return err
			}
			if err := checkTables(d, tid); err != nil {
				return err
			}
		}
		return checkEmpty(d)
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
func checkNamespaces(d *kind.ProcessDump, who, dir string, names ...string) error {
	for _, ns := range names {
		ours, err := hostNamespace(d, ns)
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
		if ours != theirs && !noteEmpty(d, theirs) {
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
func checkTables(d *kind.ProcessDump, tid int) error {
	for typ, name := range map[int]string{kind.KcmpFiles: "descriptor table", kind.KcmpFS: "root, working directory and umask"} {
		order, err := kind.Kcmp(d.First(), tid, typ, 0, 0)
		if err != nil {
			return fmt.Errorf("comparing thread %d with process %d: %w", tid, d.Proc.PID, err)
		}
		if order != 0 {
			d.Block(migrate.CodeProcessState, "restart the program on the destination instead; all threads must share this state", "thread %d has its own %s (unshare(2))", tid, name)
		}
	}
	return nil
}
