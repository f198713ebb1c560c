package systemd

import (
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// processes summarizes the processes of a service.
type processes struct {
	pids       []int
	uids, gids []uint32 // that they access files with
	access     storage.Credentials
	cwds       []string
	open       map[string]bool // paths that they have open
}

// pidsIn lists the processes of a cgroup and of those below it.
func pidsIn(cgroup string) ([]int, error) {
	root, err := freezer.Mount()
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(cgroup, "/") {
		return nil, errors.New("systemctl show did not report the unit's cgroup")
	}
	return sandbox.ProcessesIn(root + cgroup)
}

// processesIn inspects them. A process that exits meanwhile is left out.
func processesIn(cgroup string) (*processes, error) {
	all := &processes{open: make(map[string]bool)}
	pids, err := pidsIn(cgroup)
	for _, pid := range pids {
		err = errors.Join(err, procfs.UnlessGone(all.add(procfs.Process{PID: pid})))
	}
	return all, err
}

func (all *processes) add(p procfs.Process) error {
	status, err := p.Status()
	if err != nil {
		return err
	}
	cwd, err := p.Link("cwd")
	if err != nil {
		return err
	}
	links, err := p.FDLinks()
	for _, l := range links {
		all.open[l.Target] = true
	}
	const fileAccess, overrides = 3, 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_SETUID | 1<<unix.CAP_CHOWN | 1<<unix.CAP_FOWNER
	all.access.Privileged = all.access.Privileged || slices.Contains(status.UIDs[:], 0) || status.CapPrm&overrides != 0 || regainsRoot(p)
	for _, uid := range status.UIDs {
		if uid != 0 {
			all.access.UIDs, all.access.GIDs = appendNew(all.access.UIDs, uid), appendNew(all.access.GIDs, slices.Concat(status.Groups, status.GIDs[:])...)
		}
	}
	all.pids, all.cwds = append(all.pids, p.PID), appendNew(all.cwds, cwd)
	all.uids, all.gids = appendNew(all.uids, status.UIDs[fileAccess]), appendNew(all.gids, append(status.Groups, status.GIDs[fileAccess])...)
	return err
}

// regainsRoot reports a set-user-ID program, which Exim executes again for each delivery.
func regainsRoot(p procfs.Process) bool {
	var st unix.Stat_t
	return unix.Stat(p.Path("exe"), &st) == nil && st.Mode&unix.S_ISUID != 0 && st.Uid == 0
}

// appendNew appends the values that a list lacks.
func appendNew[T comparable](list []T, values ...T) []T {
	for _, v := range values {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}
