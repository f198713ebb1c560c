package conntrack

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	ct "github.com/ti-mo/conntrack"
	"golang.org/x/sys/unix"
)

// Active reports whether this host tracks connections. If it does, the table holds
// at least the agent's own.
func Active() bool { return sysctl("count", 0) > 0 }

func sysctl(name string, fallback uint32) uint32 {
	text, _ := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_" + name) // missing without the module
	n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil {
		return fallback
	}
	return uint32(n)
}

func (e *Entry) protocol() uint8 {
	if e.UDP {
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// Lookup returns the entries of those sockets that have one. It reads only the
// protocol, Local and Remote of each argument.
func Lookup(sockets []Entry) ([]Entry, error) {
	if len(sockets) == 0 || !Active() {
		return nil, nil
	}
	conn, err := ct.Dial(nil)
	if err != nil {
		return nil, fmt.Errorf("opening a conntrack socket: %w", err)
	}
	defer conn.Close()
	var found []Entry
	for _, e := range sockets {
		// The kernel finds an entry by either of its tuples.
		flow, err := conn.Get(ct.NewFlow(e.protocol(), 0, e.Local.Addr(), e.Remote.Addr(), e.Local.Port(), e.Remote.Port(), 0, 0))
		if errors.Is(err, unix.ENOENT) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("reading the conntrack entry of %v and %v (needs the module nf_conntrack_netlink): %w", e.Local, e.Remote, err)
		}
		received := tupleOf(flow.TupleOrig)
		if e.Inbound = received != e.sent(); !e.Inbound {
			received = tupleOf(flow.TupleReply)
		}
		e.WireRemote, e.WireLocal, e.Mark = received.from, received.to, flow.Mark
		found = append(found, e)
	}
	return found, nil
}

func tupleOf(t ct.Tuple) tuple {
	return tuple{netip.AddrPortFrom(t.IP.SourceAddress, t.Proto.SourcePort), netip.AddrPortFrom(t.IP.DestinationAddress, t.Proto.DestinationPort)}
}

// CheckRoom reports why this host could not take n more entries.
func CheckRoom(n int) error {
	if count, limit := sysctl("count", 0), sysctl("max", 0); limit > 0 && int(count)+n > int(limit) {
		return fmt.Errorf("the table holds %d of %d entries, and %d more are needed", count, limit, n)
	}
	// Deleting an impossible entry shows whether the netlink interface works.
	nowhere := netip.AddrPortFrom(netip.IPv4Unspecified(), 0)
	return Delete([]Entry{{Local: nowhere, Remote: nowhere}})
}
