package systemd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A neighbour is a running service that stays on the source.
type neighbour struct {
	Unit string
	PID  int
}

func (n *neighbour) hint() string {
	if basesystem.IsService(n.Unit) {
		return n.Unit + ", a part of the base system, uses the directory too"
	}
	return fmt.Sprintf("%s uses the directory too: add --with %d to migrate both, or stop it", n.Unit, n.PID)
}

// findNeighbours notes their users, and the directories that they declare or work in.
func (d *description) findNeighbours(ctx context.Context) error {
	services, err := showMatching(ctx, leaderProperties+","+strings.Join(slices.Sorted(maps.Keys(directorySettings)), ","), "*.service")
	d.shared, d.othersData, d.Neighbours = make(map[string]*neighbour), make(map[string]string), make(map[string]string)
	for _, p := range services {
		pid, leaderErr := p.leader()
		err = errors.Join(err, leaderErr)
		if pid == 0 || d.migrates(p["Id"]) {
			continue
		}
		n := &neighbour{p["Id"], pid}
		if slices.ContainsFunc(d.traits.With, func(name string) bool { return migrate.UnitName(name) == migrate.UnitName(n.Unit) }) {
			d.degrade(fmt.Sprintf("add --with %d to migrate both, or stop it", pid), "%s shares its databases with %s, which would stay", d.Name, n.Unit)
		}
		cwd, _ := procfs.Process{PID: pid}.Link("cwd") // it may have exited
		d.shared[cwd] = n
		for setting := range directorySettings {
			for _, dir := range p.directories(setting) {
				resolved, _ := filepath.EvalSymlinks(dir) // it need not exist
				if d.shared[resolved] = n; resolved != "" && slices.Contains(dataSettings, setting) {
					d.othersData[resolved] = n.Unit
				}
			}
		}
		if status, err := (procfs.Process{PID: pid}).Status(); err == nil {
			d.othersUIDs = appendNew(d.othersUIDs, status.UIDs[1])
		}
	}
	d.Tenants = make(map[string]string)
	for dir, n := range d.shared {
		d.Neighbours[dir], d.Tenants[dir] = n.hint(), n.Unit
	}
	for _, dir := range d.options.CarryDirectories {
		if n := d.neighbourIn(dir); n != nil {
			d.Warn(migrate.CodeLost, n.hint(), "each host will have its own copy of %s", dir)
		}
	}
	return err
}

// neighbourIn returns a service that uses a directory or one below it, or nil.
func (d *description) neighbourIn(dir string) *neighbour {
	for _, other := range slices.Sorted(maps.Keys(d.shared)) {
		if sandbox.Below(dir, other) {
			return d.shared[other]
		}
	}
	return nil
}
