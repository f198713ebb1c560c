package source

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
)

// Options.With adds further roots to the tree. They count as descendants whose parent
// stays behind, so the migration continues if one of them exits.

// refuseRoots reports what keeps any of the named processes from being inspected.
func (h *Host) refuseRoots(c *Config) []migrate.Finding {
	findings := h.refuse(c.PID, c.Options)
	for _, pid := range c.Options.With {
		if len(findings) > 0 {
			break
		}
		if findings = h.refuse(pid, c.Options); len(findings) == 0 && kind.IsAncestor(pid, c.PID) {
			findings = append(findings, migrate.Findingf(migrate.CodeProcessState, fmt.Sprintf("migrate process %d instead, which includes its descendants", pid),
				"process %d, named by --with, is an ancestor of process %d", pid, c.PID))
		}
	}
	return findings
}

// checkClocks reports further roots whose clocks differ from the first one's, as after
// separate migrations. The destination has one time namespace for all but further units.
func (m *Migration) checkClocks() {
	for _, p := range m.processes {
		if m.processes.Find(p.Parent) != nil {
			continue
		}
		pid, root := p.PID, m.config.PID
		if model := ns.CompanionModel(m.dump, pid); m.processes.Find(model) != nil {
			root = model
		}
		first, _ := procfs.Process{PID: root}.Read("timens_offsets") // absent without time namespaces
		if own, err := (procfs.Process{PID: pid}).Read("timens_offsets"); err == nil && !bytes.Equal(own, first) {
			m.dump.BlockUnless(m.dump.Consent, migrate.CodeDegraded, fmt.Sprintf("migrate process %d separately", pid),
				"the monotonic clocks of process %d would jump to those of process %d, which is in another time namespace", pid, root)
		}
	}
}

// A groupSet freezes a tree whose roots are in different cgroups. Each of these gets a child
// cgroup, so that no process leaves its own.
type groupSet struct{ freezer.Set }

// groupsFor returns the cgroups that a migration needs. It creates none.
func (h *Host) groupsFor(ctx context.Context, c *Config) (set groupSet, err error) {
	for i, pid := range append([]int{c.PID}, c.Options.With...) {
		err := h.apart(ctx, c, pid, func(now freezer.Group) error {
			if group := origin(now).Child(groupPrefix + c.Migration); i == 0 {
				set.Group = group
			} else if !slices.Contains(set.All(), group) {
				set.More = append(set.More, group)
			}
			return nil
		})
		if err != nil {
			return set, err
		}
	}
	return set, nil
}

func groupsOf(p *Plan) groupSet { return groupSet{freezer.SetAt(p.Group, p.MoreGroups...)} }

func (s groupSet) record(p *Plan) { p.Group, p.MoreGroups = s.Dir(), s.Dirs()[1:] }

// below returns the member that is a child of a cgroup.
func (s groupSet) below(parent freezer.Group) (freezer.Group, bool) {
	for _, g := range s.All() {
		if g.Parent() == parent {
			return g, true
		}
	}
	return freezer.Group{}, false
}

// stayedFrozen reports whether no member is thawed. An empty one counts too: its processes may have run to their end.
func (s groupSet) stayedFrozen() (bool, error) {
	all, err := s.Group.Frozen()
	for _, g := range s.More {
		if _, gone := os.Stat(g.Dir()); all && err == nil && !errors.Is(gone, fs.ErrNotExist) {
			all, err = g.Frozen()
		}
	}
	return all, err
}
