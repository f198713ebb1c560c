package workload

import (
	"context"
	"errors"
	"strconv"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// OwnerOf returns the container or unit that a process is part of, and nil if there is none that could migrate.
// The result's PID is that of the main process.
func OwnerOf(ctx context.Context, pid int) (*Found, error) {
	status, err := procfs.Process{PID: pid}.Status()
	var owner *Found
	switch {
	case err != nil:
	case len(status.NSPIDs) > 1:
		owner, err = containerAround(ctx, pid)
	default:
		owner, err = unitAround(ctx, pid)
	}
	return owner, unlessGone(err)
}

// containerAround goes by the PID namespace, because an exec session does not descend from the container's init.
func containerAround(ctx context.Context, pid int) (*Found, error) {
	ours, err1 := procfs.Process{PID: pid}.Link("ns/pid")
	pids, err2 := procfs.All()
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	for _, other := range pids {
		theirs, err := procfs.Process{PID: other}.Link("ns/pid")
		if unlessGone(err) != nil {
			return nil, err
		}
		if theirs != ours {
			continue
		}
		if found, err := ContainerOf(ctx, other); found != nil || err != nil {
			return found, err
		}
	}
	return nil, nil
}

// unitAround requires the main process's session or program. A login or a cron job has neither, and only
// happens to be in the cgroup of the service that started it.
func unitAround(ctx context.Context, pid int) (*Found, error) {
	unit, err := UnitOf(pid)
	if unit == nil {
		return nil, err
	}
	p, err := show(ctx, unit.Name)
	if err != nil {
		return nil, err
	}
	if refusal := p.supported(unit.Name); refusal != nil {
		return nil, nil //nolint:nilerr // it can only migrate as a plain process
	}
	if unit.PID, err = strconv.Atoi(p["MainPID"]); err != nil || unit.PID == 0 {
		return nil, err
	}
	self, main := procfs.Process{PID: pid}, procfs.Process{PID: unit.PID}
	ourStat, err1 := self.Stat()
	mainStat, err2 := main.Stat()
	ourProgram, err3 := self.Link("exe")
	mainProgram, err4 := main.Link("exe")
	if err := errors.Join(err1, err2, err3, err4); err != nil || ourStat.SID != mainStat.SID && ourProgram != mainProgram {
		return nil, err
	}
	return unit, nil
}
