package conntrack

import (
	"fmt"

	ct "github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink/nl"
)

// EachInbound calls f with every entry of the table, as seen by the end that accepted the connection. established is true
// only for an open TCP connection.
func EachInbound(f func(e Entry, established bool)) error {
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
		tcp := flows[i].ProtoInfo.TCP
		f(entryOf(&flows[i], true), tcp != nil && tcp.State == nl.TCP_CONNTRACK_ESTABLISHED)
	}
	return nil
}
