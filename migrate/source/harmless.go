package source

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// blockedByLease turns the refusal to open a leased file into a blocker.
func blockedByLease(err error) error {
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return &BlockedError{[]migrate.Finding{migrate.Findingf(migrate.CodeDescriptor, lease.Hint, "%v", held)}}
	}
	return err
}

// checkAccessMonitors refuses to stop a process that answers fanotify permission
// events, such as a virus scanner. Inspection opens files while the process is
// stopped, and would wait for its answer forever.
func (m *Migration) checkAccessMonitors() error {
	for _, pid := range m.pids() {
		p := procfs.Process{PID: pid}
		links, err := p.FDLinks()
		if err != nil && !tracee.Gone(err) {
			return err
		}
		for _, link := range links {
			if link.Target == "anon_inode:[fanotify]" && hasPermissionMark(p, link.FD) {
				m.dump.Block(migrate.CodeDescriptor, "restart the program on the destination instead",
					"descriptor %d of process %d (fanotify) makes file access decisions for this host", link.FD, pid)
				return m.blocked()
			}
		}
	}
	return nil
}

func hasPermissionMark(p procfs.Process, fd int) bool {
	const events = unix.FAN_OPEN_PERM | unix.FAN_ACCESS_PERM | unix.FAN_OPEN_EXEC_PERM | unix.FAN_PRE_ACCESS
	info, _ := p.FDInfo(fd) // a closed descriptor has no marks
	for _, line := range info.Lines {
		var mask uint64
		_, value, _ := strings.Cut(line.Value, " mask:")
		if _, err := fmt.Sscanf(value, "%x", &mask); err == nil && mask&events != 0 {
			return true
		}
	}
	return false
}
