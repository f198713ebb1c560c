package systemd

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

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

// processesIn inspects a cgroup and those below it. A process that exits meanwhile is left out.
func processesIn(cgroup string) (*processes, error) {
	root, err := freezer.Mount()
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(cgroup, "/") {
		return nil, errors.New("systemctl show did not report the unit's cgroup")
	}
	all := &processes{open: make(map[string]bool)}
	return all, filepath.WalkDir(root+cgroup, func(dir string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() {
			return procfs.UnlessGone(err)
		}
		pids, err := freezer.At(dir).Processes()
		for _, pid := range pids {
			err = errors.Join(err, procfs.UnlessGone(all.add(procfs.Process{PID: pid})))
		}
		return err
	})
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
	all.access.Privileged = all.access.Privileged || slices.Contains(status.UIDs[:], 0) || status.CapPrm&overrides != 0
	for _, uid := range status.UIDs {
		if uid != 0 {
			all.access.UIDs, all.access.GIDs = appendNew(all.access.UIDs, uid), appendNew(all.access.GIDs, slices.Concat(status.Groups, status.GIDs[:])...)
		}
	}
	all.pids, all.cwds = append(all.pids, p.PID), appendNew(all.cwds, cwd)
	all.uids, all.gids = appendNew(all.uids, status.UIDs[fileAccess]), appendNew(all.gids, append(status.Groups, status.GIDs[fileAccess])...)
	return err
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
