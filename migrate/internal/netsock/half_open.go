package netsock

import (
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// mostHalfOpen bounds the downtime that a SYN flood can add.
const mostHalfOpen = 500

// AddHalfOpen counts the handshakes with other hosts at service addresses as waiting, and returns them.
func (u *Unsettled) AddHalfOpen(listeners []netip.AddrPort, along []netip.Prefix) (halfOpen []forward.Flow) {
	counted := hostnet.SetOf(u.deferred)
	for _, f := range u.begun {
		heard := slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return hears(l, f.Local) })
		if !heard || !IsAmong(along, f.Local.Addr()) || IsAmong(along, f.Remote.Addr()) || len(halfOpen) == mostHalfOpen {
			continue
		}
		halfOpen = append(halfOpen, f)
		if !counted[f] {
			u.deferred, u.Waiting = append(u.deferred, f), append(u.Waiting, ends(f))
		}
	}
	return halfOpen
}

// DrainHalfOpen adds the handshakes of AddHalfOpen to the result of DrainListeners, unless that has them already.
func DrainHalfOpen(m *image.Image, queues *image.AcceptQueues, reader *acceptqueue.Deferred, flows []forward.Flow) {
	if len(flows) == 0 {
		return
	}
	wanted := hostnet.SetOf(flows)
	for _, f := range hostnet.Queued(queues) {
		delete(wanted, f)
	}
	listeners := listenersWith(m, func(s *tcprepair.Socket) bool { return s.State == tcprepair.Listen })
	begun, errs := reader.DrainHalfOpen(func(local, remote netip.AddrPort) bool {
		return wanted[forward.Flow{Local: local, Remote: remote}] && listeners.hearing(local) != nil
	})
	for _, err := range errs {
		queues.Lost = append(queues.Lost, err.Error())
	}
	for _, s := range begun {
		at := listeners.hearing(hostnet.FlowOf(s).Local)
		s.InheritKey(at.TCP)
		queues.Queues = append(queues.Queues, image.AcceptQueue{PID: at.PID, FD: at.FD, Connections: []*tcprepair.Socket{s}, HalfOpen: true})
	}
}

// heldListeners are in the order of the kernel's choice: one that is bound to an address precedes a wildcard.
type heldListeners []kind.HeldFile

func listenersWith(m *image.Image, wanted func(*tcprepair.Socket) bool) heldListeners {
	listeners := kind.HeldFiles(m, func(f *image.File) bool { return f.TCP != nil && wanted(f.TCP) })
	listeners = slices.DeleteFunc(listeners, func(h kind.HeldFile) bool { return h.Passed != 0 })
	wildcard := func(h kind.HeldFile) int { return map[bool]int{true: 1}[h.TCP.Local.Addr().Unmap().IsUnspecified()] }
	slices.SortStableFunc(listeners, func(a, b kind.HeldFile) int { return wildcard(a) - wildcard(b) })
	return listeners
}

// hearing returns the listener for a local end, or nil.
func (all heldListeners) hearing(end netip.AddrPort) *kind.HeldFile {
	if at := slices.IndexFunc(all, func(h kind.HeldFile) bool { return hears(h.TCP.Local, end) }); at >= 0 {
		return &all[at]
	}
	return nil
}
