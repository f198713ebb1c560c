package conntrack

import (
	"fmt"

	ct "github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink/nl"
)

// EachInbound calls f with every entry of the table, as seen by the end that accepted the connection. established is true
// only for an open TCP connection.
func EachInbound(f func(e Entry, established bool)) error {
	return each(func(flow *ct.Flow) {
		tcp := flow.ProtoInfo.TCP
		f(entryOf(flow, true), tcp != nil && tcp.State == nl.TCP_CONNTRACK_ESTABLISHED)
	})
}

func each(f func(*ct.Flow)) error {
	if !Active() {
		return nil
	}
	conn, err := ct.Dial(nil)
	if err != nil {
		return fmt.Errorf("reading the conntrack table: %w", err)
	}
	defer conn.Close()
	flows, err := conn.Dump(nil)
	if err != nil {
		return fmt.Errorf("reading the conntrack table (needs the module nf_conntrack_netlink): %w", err)
	}
	for i := range flows {
		f(&flows[i])
	}
	return nil
}

// UDP returns the UDP entries that keep accepts, as seen by the end that received the first datagram.
func UDP(keep func(e Entry, replied bool) bool) (found []Entry, err error) {
	err = each(func(flow *ct.Flow) {
		if e := entryOf(flow, true); e.UDP && keep(e, flow.Status.SeenReply()) {
			found = append(found, e)
		}
	})
	return found, err
}
