package migrate

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// An Address is a service address: the local end of connections, which one host
// has at a time. A /32 or /128 address is routed; see [AddressAssign].
type Address struct {
	Prefix netip.Prefix `json:"address"` // with the length of its network's prefix
	Host   string       `json:"host"`    // that has it, or is to have it
	Since  time.Time    `json:"since"`
	// Leaving says that it is to be removed: the host has it until it has said
	// that it has not.
	Leaving bool `json:"leaving"`
	// Moving says that it goes along with a process, whose migration the host has not ended yet. Only [Ledger.Addresses] tells.
	Moving bool `json:"-"`
	// Arriving is the destination of its armed migration, which may have taken it already. Only [Ledger.Addresses] tells.
	Arriving string `json:"-"`
	// RouteError says why the address hook has not routed the address to Host. Only the HTTP API sets it.
	RouteError string `json:"route_error,omitempty"`
}

// Errors of an event of an address that changes nothing.
var (
	// ErrAddressTaken says that an address cannot be added, since there is one.
	ErrAddressTaken = errors.New("the address already exists")
	// ErrAddressHeld says that an address cannot be removed, since it moves.
	ErrAddressHeld = errors.New("the address is being migrated")
)

// ValidateAddress reports what keeps a prefix from being that of a service address.
func ValidateAddress(p netip.Prefix) error {
	a := p.Addr()
	switch {
	case !p.IsValid() || a.Is4In6():
		return errors.New("expected an IP address with a prefix length, such as 10.0.0.100/24")
	case !a.IsGlobalUnicast():
		return fmt.Errorf("%s is not a routable unicast address", a)
	case a.BitLen()-p.Bits() > 1 && p.Masked().Addr() == a:
		return fmt.Errorf("%s is the network address of its subnet", p)
	case a.Is4() && a.BitLen()-p.Bits() > 1 && !p.Contains(a.Next()):
		return fmt.Errorf("%s is the broadcast address of its subnet", p)
	}
	return nil
}

// An AddressEvent is one entry of the replicated log about a service address.
type AddressEvent interface {
	// apply returns the address after the event; without a host it is none.
	apply(before Address) (Address, error)
	about() netip.Addr
}

// AddressAdded gives a host an address.
type AddressAdded struct {
	Prefix netip.Prefix
	Host   string
	At     time.Time
}

// AddressLeaving says that the host is to have it no longer.
type AddressLeaving struct{ Address netip.Addr }

// AddressRemoved says that this host has it no longer. It changes nothing unless
// the address was leaving that host.
type AddressRemoved struct {
	Address netip.Addr
	Host    string
}

var (
	_ AddressEvent = AddressAdded{}
	_ AddressEvent = AddressLeaving{}
	_ AddressEvent = AddressRemoved{}
)

func (e AddressAdded) about() netip.Addr   { return e.Prefix.Addr() }
func (e AddressLeaving) about() netip.Addr { return e.Address }
func (e AddressRemoved) about() netip.Addr { return e.Address }

func (e AddressAdded) apply(before Address) (Address, error) {
	switch {
	case before.Host == "":
		return Address{Prefix: e.Prefix, Host: e.Host, Since: e.At}, nil
	case before.Leaving:
		return before, fmt.Errorf("%w: %s is still being removed from %s", ErrAddressTaken, before.Prefix, before.Host)
	case before.Prefix != e.Prefix || before.Host != e.Host:
		return before, fmt.Errorf("%w: %s is on %s", ErrAddressTaken, before.Prefix, before.Host)
	}
	return before, nil
}

func (e AddressLeaving) apply(before Address) (Address, error) {
	before.Leaving = before.Host != ""
	return before, nil
}

func (e AddressRemoved) apply(before Address) (Address, error) {
	if before.Leaving && before.Host == e.Host {
		return Address{}, nil
	}
	return before, nil
}

// ApplyAddress applies an event of an address and returns the address after it, or
// what there is of it with ErrAddressTaken or ErrAddressHeld. One that was removed,
// or never was, has no host.
func (l *Ledger) ApplyAddress(e AddressEvent) (Address, error) {
	about := e.about()
	if _, leaving := e.(AddressLeaving); leaving {
		if held, ok := l.addressHolder(about); ok {
			return l.addresses[about], fmt.Errorf("%w: %s is moving with process %d in migration %s", ErrAddressHeld, about, held.PID, held.ID)
		}
	}
	after, err := e.apply(l.addresses[about])
	if err != nil {
		return after, err
	}
	if after.Host == "" {
		delete(l.addresses, about)
	} else {
		l.addresses[about] = after
	}
	return after, nil
}

// AddressOf returns the address that an event is about; without a host there is none.
func (l *Ledger) AddressOf(e AddressEvent) Address { return l.addresses[e.about()] }

// RestoreAddress puts an address of a snapshot back.
func (l *Ledger) RestoreAddress(a Address) { l.addresses[a.Prefix.Addr()] = a }

// Addresses returns all service addresses in order.
func (l *Ledger) Addresses() []Address {
	all := slices.SortedFunc(maps.Values(l.addresses), func(a, b Address) int { return a.Prefix.Addr().Compare(b.Prefix.Addr()) })
	for _, id := range l.unsettled {
		r := l.records[id]
		for _, p := range r.Addresses {
			if i := slices.IndexFunc(all, func(a Address) bool { return a.Prefix.Addr() == p.Addr() }); i >= 0 {
				all[i].Moving = all[i].Host == r.From && r.Source == OutcomeOpen || all[i].Host == r.To && r.Target == OutcomeOpen
				if r.MayHaveArrived() && all[i].Host != r.To {
					all[i].Arriving = r.To
				}
			}
		}
	}
	return all
}

// addressHolder returns the migration that an address is part of.
func (l *Ledger) addressHolder(a netip.Addr) (Record, bool) {
	for _, id := range l.unsettled {
		if r := l.records[id]; r.HoldsAddress(a) {
			return r, true
		}
	}
	return Record{}, false
}

// unfit says which addresses cannot go along with a process: preflight has taken
// them from a list that may have changed since.
func (l *Ledger) unfit(r Record, addresses []netip.Prefix) (blockers []Finding) {
	for _, p := range addresses {
		now, held := l.addresses[p.Addr()], Record{}
		if h, ok := l.addressHolder(p.Addr()); ok {
			held = h
		}
		switch {
		case held.ID != "":
			blockers = append(blockers, Findingf(CodeAddressInUse, "cancel that migration, or wait for it: migratectl watch "+held.ID,
				"%s is moving with process %d in migration %s", p.Addr(), held.PID, held.ID))
		case now.Prefix != p || now.Host != r.From || now.Leaving:
			blockers = append(blockers, Findingf(CodeAddressMissing, "check migratectl address ls, then retry",
				"%s is no longer a service address of %s", p.Addr(), r.From))
		}
	}
	return blockers
}

// carry gives the addresses that go along with a process to the host on which the
// log has come to say that it runs.
func (l *Ledger) carry(before, after Record, e Event) {
	was, is := before.Decision(), after.Decision()
	var host string
	switch {
	case was == DecisionNone && is == DecisionCommit:
		host = after.To
	case was == DecisionCommit && is == DecisionAbort:
		host = after.From
	default:
		return
	}
	var at time.Time
	switch e := e.(type) {
	case Decided:
		at = e.At
	case NeverRan:
		at = e.At
	case Fenced:
		at = e.At
	}
	for _, p := range after.Addresses {
		l.addresses[p.Addr()] = Address{Prefix: p, Host: host, Since: at}
	}
}
