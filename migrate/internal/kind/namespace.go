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
}

// Private reports whether the tree has namespaces of its own.
func (n Namespace) Private() bool { return n.Init != 0 }

// PID returns a process whose /proc entries describe the namespaces.
func (n Namespace) PID() int { return cmp.Or(n.Init, os.Getpid()) }

// Path translates an absolute path of the tree into one that the agent can open.
func (n Namespace) Path(path string) string {
	if !n.Private() {
		return path
	}
	return procfs.Process{PID: n.Init}.Path("root" + path)
}
