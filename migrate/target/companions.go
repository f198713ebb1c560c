package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// A unit's companions (image.Companion) share its freeze and its commit. The skeleton of a companion unit is born in the
// namespaces and cgroup of its own placeholder. Plain companions get the agent's namespaces, and one cgroup together.

// findCompanions notes the cgroup of each companion.
func (m *managed) findCompanions(root string, plain freezer.Group) (err error) {
	for _, c := range m.workload.With {
		group := plain
		if c.Manager != "" {
			if group, err = freezer.Of(root, m.Companions[c.PID]); err != nil {
				return fmt.Errorf("inspecting the placeholder of %s: %w", c.Name, err)
			}
			if err := m.takeStreams(m.Companions[c.PID], c.PID); err != nil {
				return err
			}
		}
		if m.groups[c.PID] = group; !slices.Contains(m.group.More, group) {
			m.group.More = append(m.group.More, group)
		}
	}
	return nil
}

// beside returns the root of the companion unit that an orphan belongs to, or 0.
func (b *builder) beside(pid int) int {
	if !b.plan.Several {
		return 0
	}
	return cmp.Or(kind.MemberOf(b.config.Inventory, pid), new(image.Process)).Beside
}

// makeCompanion creates the root of a companion.
func (b *builder) makeCompanion(ctx context.Context, state *image.ProcessState) (*process, error) {
	m := &b.managed
	c := m.workload.With[slices.IndexFunc(m.workload.With, func(c image.Companion) bool { return c.PID == state.PID })]
	if state.SID != state.PID { // only a member of the session can create it
		if leader, ok := m.groups[state.SID]; !ok || leader != m.groups[state.PID] {
			return nil, fmt.Errorf("it is in session %d, which it shares with a unit", state.SID)
		}
		return b.cloneOrphan(ctx, nil, state)
	}
	first, err := b.launch(ctx)
	if err != nil {
		return nil, err
	}
	if err := b.setCompanionClocks(ctx, first, c.PID); err != nil {
		return nil, errors.Join(err, first.Kill())
	}
	model, unit := m.Companions[c.PID]
	if !unit {
		model = os.Getppid()
	}
	return b.makeBeside(ctx, first, state, model, m.groups[c.PID], slices.Contains(c.Namespaces, "user"))
}

// setCompanionClocks gives the children of a launched process the unit's time namespace, or one with the companion's skew.
func (b *builder) setCompanionClocks(ctx context.Context, first *parasite.Process, pid int) error {
	p := kind.MemberOf(b.config.Inventory, pid)
	if p == nil || p.ClockSkew == nil {
		return joinNamespaces(ctx, first, b.plan.Member, unix.CLONE_NEWTIME)
	}
	offsets, err := kind.SkewedOffsets(b.plan.Member, p.ClockSkew)
	if err != nil {
		return err
	}
	return os.WriteFile(fmt.Sprintf("/proc/%d/timens_offsets", first.PID()), []byte(offsets), 0)
}

// enterGroup moves a process into a cgroup. The agent's sweep removes that of the plain companions while it is empty.
func enterGroup(group freezer.Group, pid int) (err error) {
	for range 10 {
		if err = group.Add(pid); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			break
		}
		if err := group.Make(); err != nil {
			return err
		}
	}
	return err
}

// writerOf returns the namespaces of the first member that can write to a carried file.
func (s *Shell) writerOf(file *os.File) kind.Namespace {
	n := s.namespace()
	path, err := os.Readlink(kind.DescriptorPath(int(file.Fd())))
	if !n.Several || err != nil || unix.Access(n.Path(path), unix.W_OK) == nil {
		return n
	}
	for _, c := range s.managed.workload.With {
		if other := n.For(c.PID); unix.Access(other.Path(path), unix.W_OK) == nil {
			return other
		}
	}
	return n
}
