package forward

import (
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/tunnel"
)

// guestTable has the name of some guests behind it.
const guestTable = "pagurus-guests-"

// routing is held while the first guests come, or the last ones go.
var routing sync.Mutex

func guests(name string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyINet, Name: guestTable + name}
}

// Admit makes the sockets of these connections guests of this host: packets to them are
// delivered here from now on, though the address is another host's, whether they come in
// or a process of this host sends them. The name distinguishes guests as that of a Forward
// does. What has the same name is replaced, at once.
func Admit(name string, flows []Flow) error {
	if err := errors.Join(Guard(), validate(name, flows)); err != nil {
		return err
	}
	routing.Lock()
	defer routing.Unlock()
	if err := admit(name, flows); err != nil {
		return errors.Join(err, removeRoutingUnless(func(string) bool { return true }))
	}
	return nil
}

func admit(name string, flows []Flow) error {
	for i := range families {
		if f := &families[i]; len(f.keys(flows)) > 0 {
			if err := f.addRouting(flows); err != nil {
				return err
			}
		}
	}
	if err := acceptOwn(flows); err != nil {
		return err
	}
	var rules []firewall.Rule
	for i := range families {
		for _, match := range families[i].matches() {
			rules = append(rules, slices.Concat(match, firewall.SetDelivered))
		}
	}
	err := replace(guests(name), flows, func(b *firewall.Batch) error {
		b.SetChain(firewall.Chain{Name: "received", Hook: nftables.ChainHookPrerouting, Priority: markPriority}, rules...)
		b.SetChain(firewall.Chain{Name: "sent", Type: nftables.ChainTypeRoute, Hook: nftables.ChainHookOutput, Priority: markPriority}, rules...)
		return nil
	})
	if err != nil {
		return err
	}
	return routeReplies("")
}

// markPriority comes after NAT, which yields the socket's addresses, and after the
// host's own rules, which may overwrite the mark or use it to check the reverse path.
const markPriority = tunnel.FilterPriority - 100

// routeReplies updates the tunnel's routing for all guests but the named ones.
func routeReplies(except string) error {
	return tunnel.RouteReplies(func() (addresses []netip.Addr, err error) {
		all, err := Guests()
		delete(all, except)
		for _, flows := range all {
			for _, f := range flows {
				addresses = append(addresses, f.Local.Addr())
			}
		}
		return addresses, err
	})
}

// Dismiss ends that for the guests of this name, if there are any.
func Dismiss(name string) error {
	if err := validate(name, nil); err != nil {
		return err
	}
	routing.Lock()
	defer routing.Unlock()
	// First: if the caller dies here, the table tells the next one that there is something to do.
	if err := errors.Join(routeReplies(name), removeRoutingUnless(func(other string) bool { return other != name })); err != nil {
		return err
	}
	return remove(guests(name))
}

// removeRoutingUnless removes it if none of this host's guests, by their names, needs it.
func removeRoutingUnless(needs func(name string) bool) error {
	conn, err := firewall.New()
	if err != nil {
		return err
	}
	names, err := named(conn, nftables.TableFamilyINet, guestTable)
	if err != nil || slices.ContainsFunc(names, needs) {
		return err
	}
	return removeRouting()
}

// Guests tells which guests this host has, by name, from the kernel's own tables.
func Guests() (map[string][]Flow, error) {
	conn, err := firewall.New()
	if err != nil {
		return nil, err
	}
	names, err := named(conn, nftables.TableFamilyINet, guestTable)
	if err != nil {
		return nil, err
	}
	all := make(map[string][]Flow)
	for _, name := range names {
		list, ok, err := flows(conn, guests(name))
		if err != nil {
			return nil, err
		}
		if ok {
			all[name] = list
		}
	}
	return all, nil
}
