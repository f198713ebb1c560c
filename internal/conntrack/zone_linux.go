package conntrack

import (
	"fmt"
	"time"

	ct "github.com/ti-mo/conntrack"
)

// AddInZone is [Add] for TCP entries in another zone than the default one. They expire after a fixed time.
func AddInZone(entries []Entry, zone uint16, lifetime time.Duration) error {
	s := established()
	s.zone, s.tcpSeconds, s.status = zone, uint32(lifetime.Seconds()), uint32(ct.StatusFixedTimeout)
	return create(entries, s, false)
}

// DeleteInZone is [Delete] for any zone.
func DeleteInZone(sockets []Entry, zone uint16) error {
	r := requests{zone: zone}
	for i := range sockets {
		r.byTuple(ipctnlMsgCtDelete, &sockets[i], sockets[i].sent())
	}
	if _, err := r.send(); err != nil {
		return fmt.Errorf("deleting conntrack entries: %w", err)
	}
	return nil
}
