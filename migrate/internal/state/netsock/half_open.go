package netsock

import (
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
)

// mostHalfOpen bounds the downtime that a SYN flood can add.
const mostHalfOpen = 500

// HalfOpen are the handshakes with other hosts that were in progress at service addresses when the hold began.
type HalfOpen struct {
	sockets []*tcprepair.Socket
	lost    []error
}

// ListHalfOpen reads them.
func ListHalfOpen(reader *acceptqueue.Deferred, along []netip.Prefix) (h HalfOpen) {
	h.sockets, h.lost = reader.ListHalfOpen(func(local, remote netip.AddrPort) bool {
		return IsAmong(along, local.Addr()) && !IsAmong(along, remote.Addr())
	})
	h.sockets = h.sockets[:min(len(h.sockets), mostHalfOpen)]
	return h
}

// AddHalfOpen counts them as waiting.
func (u *Unsettled) AddHalfOpen(h HalfOpen) {
	counted := hostnet.SetOf(u.deferred)
	for _, s := range h.sockets {
		if f := hostnet.FlowOf(s); !counted[f] {
			u.deferred, u.Waiting = append(u.deferred, f), append(u.Waiting, ends(f))
		}
	}
}

// AddTo adds them to the result of DrainListeners, unless that has them already.
func (h HalfOpen) AddTo(queues *image.AcceptQueues, m *image.Image) {
	for _, err := range h.lost {
		queues.Lost = append(queues.Lost, err.Error())
	}
	if len(h.sockets) == 0 {
		return
	}
	drained := hostnet.SetOf(hostnet.Queued(queues))
	listeners := listenersWith(m, func(s *tcprepair.Socket) bool { return s.State == tcprepair.Listen })
	for _, s := range h.sockets {
		f := hostnet.FlowOf(s)
		if at := listeners.hearing(f.Local); at != nil && !drained[f] {
			s.InheritKey(at.TCP)
			queues.Queues = append(queues.Queues, image.AcceptQueue{PID: at.PID, FD: at.FD, Connections: []*tcprepair.Socket{s}, HalfOpen: true})
		}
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
