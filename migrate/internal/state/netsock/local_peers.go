package netsock

import (
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// settleLocalPeers handles connections whose peer is another process of this host. They cannot
// be forwarded, so the peer must be migrated too, or the connection closed.
func settleLocalPeers(d *kind.TreeDump, all []kind.HeldFile) error {
	var closed []kind.HeldFile
	all = slices.DeleteFunc(all, func(h kind.HeldFile) bool {
		if !slices.Contains(d.Reconnects, fmt.Sprint(h.TCP.Remote.Port())) {
			return false
		}
		closed = append(closed, h)
		d.Warn(migrate.CodeRecreated, "no action needed", "the connection to %v is closed, and the program is declared to reconnect on the destination", h.TCP.Remote)
		return true
	})
	peers := make([]int, len(all))
	for i, h := range all {
		_, inode, err := askEnd(hostnet.Reversed(hostnet.FlowOf(h.TCP)))
		if err != nil {
			return err
		}
		peers[i] = d.PeerOf(inode)
	}
	with := d.WithHint(peers...)
	for i, h := range all {
		peer := ""
		if stat, err := (procfs.Process{PID: peers[i]}).Stat(); peers[i] != 0 && err == nil {
			peer = fmt.Sprintf(" (process %d, %s)", peers[i], stat.Command)
		}
		const what = "%v is a TCP connection between %v and %v, " + staysHere + "%s%s"
		if d.Consent.Has(migrate.CodeDescriptor) {
			d.Warn(migrate.CodeDegraded, with+"let the program reconnect on the destination", what, h.Place, h.TCP.Local, h.TCP.Remote, peer, "; it will be closed")
		} else {
			d.Block(migrate.CodeDescriptor, with+"close the connection with --accept descriptor, or reset all connections with --drop-connections", what, h.Place, h.TCP.Local, h.TCP.Remote, peer, "")
		}
	}
	if d.Consent.Has(migrate.CodeDescriptor) {
		closed = append(closed, all...)
	}
	if len(closed) > 0 {
		dropConnections(d, closed)
	}
	return nil
}
