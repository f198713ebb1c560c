package systemd

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// UnitOf returns nil unless a process belongs to a system service.
func UnitOf(pid int) (*sandbox.Found, error) {
	text, err := procfs.Process{PID: pid}.Read("cgroup")
	service, _ := sd.ServiceOf(sd.Cgroup(text))
	if service == "" || !sd.Booted() {
		return nil, procfs.UnlessGone(err)
	}
	return &sandbox.Found{PID: pid, Prefix: migrate.UnitPrefix, Manager: Manager{}.Name(), Name: service}, nil
}

// Mains implements [sandbox.Finder].
func (Manager) Mains(ctx context.Context, list []migrate.Process) (units []*sandbox.Found, err error) {
	var names []string
	for _, p := range list {
		if p.PPID != 1 {
			continue
		}
		if f, err := UnitOf(p.PID); err != nil {
			return nil, err
		} else if f != nil {
			units, names = append(units, f), append(names, f.Name)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	services, err := showEach(ctx, leaderProperties, slices.Compact(slices.Sorted(slices.Values(names))))
	main := make(map[string]int)
	for name, p := range services {
		if err == nil {
			main[name], err = p.leader()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("asking systemd for its services: %w", err)
	}
	return slices.DeleteFunc(units, func(f *sandbox.Found) bool { return main[f.Name] != f.PID }), nil
}

// Select implements [sandbox.Finder]. A service migrates as such only on request.
func (Manager) Select(_ context.Context, pid int, patterns []string) (*sandbox.Found, error) {
	if len(patterns) == 0 {
		return nil, nil
	}
	unit, err := UnitOf(pid)
	if unit == nil || !migrate.MatchesWorkload(patterns, unit.Label()) {
		return nil, err
	}
	return unit, nil
}

// Owner requires the main process's session or program. A login or a cron job has neither, and only
// happens to be in the cgroup of the service that started it.
func (Manager) Owner(ctx context.Context, pid int) (_ *sandbox.Found, err error) {
	defer func() { err = procfs.UnlessGone(err) }()
	self := procfs.Process{PID: pid}
	if status, err := self.Status(); err != nil || len(status.NSPIDs) > 1 {
		return nil, err
	}
	unit, err := UnitOf(pid)
	if unit == nil {
		return nil, err
	}
	p, err := show(ctx, unit.Name)
	if err != nil || p.migratable(unit.Name) != nil { // then it can only migrate as a plain process
		return nil, err
	}
	if unreviewed, err := p.unreviewed(); err != nil || len(unreviewed) > 0 { // likewise
		return nil, err
	}
	if unit.PID, err = p.leader(); err != nil || unit.PID == 0 {
		return nil, err
	}
	main := procfs.Process{PID: unit.PID}
	ourStat, err1 := self.Stat()
	mainStat, err2 := main.Stat()
	ourProgram, err3 := self.Link("exe")
	mainProgram, err4 := main.Link("exe")
	if err := errors.Join(err1, err2, err3, err4); err != nil || ourStat.SID != mainStat.SID && ourProgram != mainProgram {
		return nil, err
	}
	return unit, nil
}
