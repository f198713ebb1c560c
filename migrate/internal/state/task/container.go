package task

import "github.com/pagurus-project/pagurus/migrate/internal/kind"

// EndProbes ends the processes that the dump has started in the tree's PID namespace.
// A container's init cannot exit while one of them is left.
func EndProbes(d *kind.TreeDump) error { return outsidersOf(d).Close() }
