package source

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// The agent's descriptors for each process of a tree: the fewest that a freeze holds,
// and a number that leaves room for dirty tracking and the process's own files.
const (
	leastDescriptors = 5
	ampleDescriptors = 32
)

// countTree counts the roots and their descendants, without opening or moving any. It stops above the limit.
func countTree(roots []int) (int, error) {
	seen := make(map[int]bool)
	for queue := roots; len(queue) > 0 && len(seen) <= image.MaxProcesses; queue = queue[1:] {
		if seen[queue[0]] {
			continue
		}
		children, err := procfs.Process{PID: queue[0]}.Children()
		if tracee.Gone(err) {
			continue
		}
		if err != nil {
			return 0, fmt.Errorf("listing the children of process %d: %w", queue[0], err)
		}
		seen[queue[0]], queue = true, append(queue, children...)
	}
	return len(seen), nil
}

// checkSize refuses a tree that has more processes than an image or the agent can hold.
func (t *processTree) checkSize(processes int) error {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return fmt.Errorf("reading the agent's open file limit: %w", err)
	}
	switch {
	case processes > image.MaxProcesses:
		t.dump.Block(migrate.CodeProcessState, "reduce the number of processes, or migrate subtrees separately",
			"the tree of process %d has more than the limit of %d processes", t.config.PID, image.MaxProcesses)
	case uint64(processes)*leastDescriptors > files.Cur:
		t.dump.Block(migrate.CodeProcessState, fmt.Sprintf("raise the agent's open file limit (LimitNOFILE=) to %d", processes*ampleDescriptors),
			"the tree of process %d has %d processes, too many for the source agent's limit of %d open files", t.config.PID, processes, files.Cur)
	default:
		return nil
	}
	return t.blocked()
}
