package kind

import (
	"cmp"
	"os"
	"sync"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Namespace identifies the namespaces that a tree runs in. Kinds use it to reach
// the tree's paths and mounts. The zero value is the agent's own namespaces.
type Namespace struct {
	Init int // host PID of the PID namespace's init process
	// Member is the host PID of the root process of a container or unit, whose manager made its namespaces.
	// The agent's own mounts are then a copy of the tree's.
	Member int
	User   bool // the skeletons are in the unit's user namespace
	// Several says that a unit has companions in other namespaces. The agent's mounts are then the host's, with the unit's layers.
	Several bool
}

// For returns the namespaces of one skeleton process, before it has changed its root directory.
func (n Namespace) For(pid int) Namespace {
	if n.Several {
		n.Member, n.User = pid, !SamePath("/proc/self/ns/user", procfs.Process{PID: pid}.Path("ns/user"))
	}
	return n
}

// holdersOf has the first process that holds each file.
var holdersOf = PerRestore(Zero[holders])

type holders struct {
	once sync.Once
	pids map[*image.File]int
}

// NamespaceOf returns the namespaces in which a file has to be opened.
func (r *TreeRestore) NamespaceOf(f *image.File) Namespace {
	if !r.Namespace.Several {
		return r.Namespace
	}
	h := holdersOf(r)
	h.once.Do(func() {
		h.pids = make(map[*image.File]int)
		EachFile(r.Image, func(held HeldFile) { h.pids[held.File] = held.PID })
	})
	return r.Namespace.For(cmp.Or(h.pids[f], r.Namespace.Member))
}

// Managed reports a container or unit.
func (n Namespace) Managed() bool { return n.Member != 0 }

// OwnMounts reports whether the tree is in another mount namespace than the agent.
func (n Namespace) OwnMounts() bool { return n.Private() || n.Managed() }

// Private reports whether the tree has a PID namespace of its own.
func (n Namespace) Private() bool { return n.Init != 0 }

// PID returns a process whose /proc entries describe the namespaces.
func (n Namespace) PID() int { return cmp.Or(n.Init, n.Member, os.Getpid()) }

// Path translates an absolute path of the tree into one that the agent can open.
func (n Namespace) Path(path string) string {
	if !n.OwnMounts() {
		return path
	}
	return procfs.Process{PID: n.PID()}.Path("root" + path)
}
