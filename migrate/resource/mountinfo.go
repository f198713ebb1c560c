package resource

import (
	"fmt"
	"iter"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/procfs"
)

// A mountEntry is a line of mountinfo (proc_pid_mountinfo(5)), with its numbers as they are written there.
type mountEntry struct{ id, device, point, fsType string }

func (m mountEntry) isOf(device uint64) bool {
	return m.device == fmt.Sprintf("%d:%d", unix.Major(device), unix.Minor(device))
}

// mountEntries leaves out lines that are too short.
func mountEntries(mountinfo string) iter.Seq[mountEntry] {
	return func(yield func(mountEntry) bool) {
		for line := range strings.Lines(mountinfo) {
			head, tail, _ := strings.Cut(line, " - ")
			fsType, _, _ := strings.Cut(tail, " ")
			if at := strings.Fields(head); len(at) >= 5 && !yield(mountEntry{at[0], at[2], procfs.Unescape(at[4]), fsType}) {
				return
			}
		}
	}
}
