package conntrack

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	ct "github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink/nl"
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
	return lookup(sockets, func(*ct.Flow) bool { return true })
}

// LookupClosed is Lookup for the TCP connections that have ended.
func LookupClosed(sockets []Entry) ([]Entry, error) {
	return lookup(sockets, func(flow *ct.Flow) bool {
		tcp := flow.ProtoInfo.TCP
		return tcp != nil && (tcp.State == nl.TCP_CONNTRACK_TIME_WAIT || tcp.State == nl.TCP_CONNTRACK_CLOSE)
	})
}

// LookupLoose is Lookup for the TCP entries without window checks, such as those that this package has created.
func LookupLoose(sockets []Entry) ([]Entry, error) {
	return lookup(sockets, func(flow *ct.Flow) bool {
		tcp := flow.ProtoInfo.TCP
		return tcp != nil && (tcp.OriginalFlags&tcp.ReplyFlags)>>8&ipCtTCPFlagBeLiberal != 0 // the low byte is a mask
	})
}

func lookup(sockets []Entry, keep func(*ct.Flow) bool) ([]Entry, error) {
	if len(sockets) == 0 || !Active() {
		return nil, nil
	}
	var r requests
	for i := range sockets {
		r.byTuple(ipctnlMsgCtGet, &sockets[i], sockets[i].sent()) // the kernel finds an entry by either tuple
	}
	answers, err := r.send()
	if err != nil {
		return nil, fmt.Errorf("reading conntrack entries (needs the module nf_conntrack_netlink): %w", err)
	}
	type key struct {
		udp  bool
		sent tuple
	}
	entries := make(map[key]Entry)
	for _, m := range answers {
		var event ct.Event
		if err := event.Unmarshal(m.Netlink()); err != nil {
			return nil, fmt.Errorf("decoding a conntrack entry: %w", err)
		}
		if !keep(event.Flow) {
			continue
		}
		for _, inbound := range []bool{false, true} {
			e := entryOf(event.Flow, inbound)
			entries[key{e.UDP, e.sent()}] = e
		}
	}
	var found []Entry
	for _, s := range sockets {
		if e, ok := entries[key{s.UDP, s.sent()}]; ok {
			found = append(found, e)
		}
	}
	return found, nil
}

// entryOf describes a flow as the end that accepted it sees it, or the end that opened it.
func entryOf(flow *ct.Flow, inbound bool) Entry {
	sent, received := tupleOf(flow.TupleOrig), tupleOf(flow.TupleReply)
	if inbound {
		sent, received = received, sent
	}
	return Entry{
		UDP: flow.TupleOrig.Proto.Protocol == unix.IPPROTO_UDP, Inbound: inbound, Mark: flow.Mark,
		Local: sent.from, Remote: sent.to, WireLocal: received.to, WireRemote: received.from,
	}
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
