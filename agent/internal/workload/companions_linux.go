package workload

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// gather returns the sandbox of a workload and of the processes that --with adds to it. Its members are not described yet.
func (m *Managers) gather(ctx context.Context, main *sandbox.Found, with []int) (*sandbox.Sandbox, error) {
	s := new(sandbox.Sandbox)
	add := func(f *sandbox.Found) error {
		namespaces, err := sandbox.NamespacesOf(f.PID)
		s.Members = append(s.Members, &sandbox.Member{Instance: &sandbox.Instance{Manager: f.Manager, Name: f.Name, ID: f.ID}, PID: f.PID, Namespaces: namespaces})
		return err
	}
	if err := add(main); err != nil {
		return nil, err
	}
	s.Namespaces = s.Main().Namespaces
	var others []int
	for _, pid := range with {
		owner, err := m.find(ctx, func(ctx context.Context, f sandbox.Finder) (*sandbox.Found, error) { return f.Owner(ctx, pid) })
		switch {
		case err != nil:
			return nil, err
		case owner == nil || isMember(s, owner.Name):
			others = append(others, pid)
		case owner.Prefix != migrate.UnitPrefix:
			return nil, sandbox.Refusef("migrate them separately", "process %d is part of %s, which cannot migrate together with a unit", pid, owner.Label())
		case owner.PID != pid && slices.Contains(with, owner.PID):
		case owner.PID != pid:
			return nil, sandbox.Refusef(fmt.Sprintf("use --with %d, its main process", owner.PID), "process %d is part of %s", pid, owner.Name)
		default:
			if err := add(owner); err != nil {
				return nil, err
			}
		}
	}
	for _, pid := range others { // one in a member's cgroup stays there
		if unit, err := systemd.UnitOf(pid); err != nil {
			return nil, err
		} else if (unit == nil || !isMember(s, unit.Name)) && !slices.Contains(s.Plain, pid) {
			s.Plain = append(s.Plain, pid)
		}
	}
	return s, checkCompanions(s)
}

func isMember(s *sandbox.Sandbox, name string) bool {
	return slices.ContainsFunc(s.Members, func(m *sandbox.Member) bool { return m.Name == name })
}

// checkCompanions refuses namespaces that one worker cannot be in for all members.
func checkCompanions(s *sandbox.Sandbox) error {
	for _, m := range s.Members {
		if s.Several() && (slices.Contains(m.Namespaces, "net") || slices.Contains(m.Namespaces, "ipc")) {
			return sandbox.Refusef("migrate it separately", "%s has a network or IPC namespace of its own, and cannot migrate together with other processes", m.Name)
		}
	}
	return nil
}
