package kind

import (
	"cmp"
	"os"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A Namespace identifies the namespaces that a tree runs in. Kinds use it to reach
// the tree's paths and mounts. The zero value is the agent's own namespaces.
type Namespace struct {
	Init int // host PID of the PID namespace's init process
	// Member is the host PID of the root process of a container or unit, whose manager made its namespaces.
	// The agent's own mounts are then a copy of the tree's.
	Member int
	User   bool // the skeletons are in the unit's user namespace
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
