package session

import (
	"errors"
	"net/netip"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/network"
)

// OpenDetour opens this host's end of a migration's detour. It lasts until the session is forgotten, which
// the coordinator delays until the routes lead to the host that runs the process.
func (t *Table) OpenDetour(a Attempt) error {
	s, err := t.require(a)
	if err != nil {
		return err
	}
	t.detourMu.Lock()
	defer t.detourMu.Unlock()
	return convert.Status(codes.FailedPrecondition, s.openDetourLocked())
}

func (s *session) openDetourLocked() error {
	t, e := s.table, s.state()
	if t.Detours == nil {
		return errors.ErrUnsupported
	} else if e.Phase == phaseOver {
		return errors.New("the migration has ended")
	}
	d := network.Detour{Migration: e.Migration, Side: e.Side, Peer: e.Peer}
	for _, p := range e.Addresses {
		if p.IsSingleIP() {
			d.Addresses = append(d.Addresses, p.Addr())
		}
	}
	for _, earlier := range t.all() { // their Forget may be late
		was := earlier.state()
		if earlier != s && was.Phase == phaseOver && slices.ContainsFunc(was.Addresses, func(p netip.Prefix) bool { return slices.Contains(d.Addresses, p.Addr()) }) {
			if err := earlier.closeDetourLocked(); err != nil {
				return err
			}
		}
	}
	if err := s.update(func(e *entry) { e.Detour = true }); err != nil {
		return err
	}
	return t.Detours.OpenDetour(d)
}

func (s *session) closeDetour() error {
	s.table.detourMu.Lock()
	defer s.table.detourMu.Unlock()
	return s.closeDetourLocked()
}

func (s *session) closeDetourLocked() error {
	if e := s.state(); e.Detour && s.table.Detours != nil && !s.dropped.isSet() {
		return s.table.Detours.CloseDetour(e.Migration)
	}
	return nil
}
