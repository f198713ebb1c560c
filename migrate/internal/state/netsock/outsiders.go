package netsock

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// An outsideSocket is a socket at a migrating address that no process of the tree has open.
type outsideSocket struct {
	what  string // a format, with a verb for the owner
	pid   int
	owner string // empty if no process of this PID namespace has it open
}

// outsideSockets finds them by inode. The tree keeps opening, passing on and closing sockets, and
// forking processes that pids does not list, so a socket counts only if several scans agree.
func outsideSockets(d *kind.TreeDump, along []netip.Prefix, pids []int) (map[uint32]outsideSocket, error) {
	const scans, pause = 3, 10 * time.Millisecond
	if d.Group != nil {
		group, err := d.Group()
		if err != nil {
			return nil, err
		}
		pids = slices.Concat(pids, group)
	}
	suspects, err := foreignSockets(along, pids)
	maps.DeleteFunc(suspects, func(inode uint32, _ string) bool { return d.Open[fmt.Sprintf("socket:[%d]", inode)] != nil }) // in flight in the tree
	owners := make(map[uint32]outsideSocket)
	for scan := 0; err == nil && len(suspects) > 0 && scan < scans; scan++ {
		if scan > 0 && len(owners) == 0 && (d.Open == nil || d.Inspect) {
			time.Sleep(pause) //nolint:forbidigo // no event tells when an exiting process has closed the sockets that it no longer lists
		}
		if owners, err = dropOwnSockets(d, suspects, pids); err != nil || len(suspects) == 0 {
			break
		}
		var still map[uint32]string
		still, err = foreignSockets(along, pids)
		maps.DeleteFunc(suspects, func(inode uint32, _ string) bool { return still[inode] == "" })
	}
	if err != nil {
		return nil, err
	}
	found := make(map[uint32]outsideSocket)
	for inode, what := range suspects {
		found[inode] = outsideSocket{what, owners[inode].pid, owners[inode].owner}
	}
	return found, nil
}

// dropOwnSockets removes the suspects that a member of the tree has open, and names a process for each other one that is open.
func dropOwnSockets(d *kind.TreeDump, suspects map[uint32]string, pids []int) (owners map[uint32]outsideSocket, err error) {
	all, err := procfs.All()
	if err != nil {
		return nil, err
	}
	owners = make(map[uint32]outsideSocket)
	for _, pid := range all {
		inodes, _ := socketsOf([]int{pid}) // a socket without a known holder stays a suspect
		maps.DeleteFunc(inodes, func(inode uint32, _ bool) bool { return suspects[inode] == "" })
		if len(inodes) == 0 {
			continue
		}
		member := d.Sharing != nil && d.Sharing.Joined != nil && d.Sharing.Joined(pid) || inTree(pid, pids)
		name, err := procfs.Process{PID: pid}.Read("comm")
		for inode := range inodes {
			if member {
				delete(suspects, inode)
				delete(owners, inode)
			} else if err == nil && owners[inode].pid == 0 {
				owners[inode] = outsideSocket{pid: pid, owner: fmt.Sprintf("process %d (%s)", pid, strings.TrimSpace(string(name)))}
			}
		}
	}
	return owners, nil
}

// inTree reports whether a process is one of pids or descends from one of them.
func inTree(pid int, pids []int) bool {
	for pid > 1 && !slices.Contains(pids, pid) {
		stat, err := procfs.Process{PID: pid}.Stat()
		if err != nil {
			return false
		}
		pid = stat.PPID
	}
	return pid > 1
}
