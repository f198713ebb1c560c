package source

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A networkedTree is a container with an address in a network namespace of its own.
type networkedTree struct{ managedTree }

func (m networkedTree) completeInventory(ctx context.Context, inventory *image.Image) error {
	return errors.Join(m.managedTree.completeInventory(ctx, inventory), m.translate(ctx, inventory, nil))
}

func (m networkedTree) completeImage(ctx context.Context) error {
	if err := m.managedTree.completeImage(ctx); err != nil {
		return err
	}
	queued := m.network.Queued()
	for _, s := range m.image.Orphans {
		queued = append(slices.Clip(queued), hostnet.FlowOf(s))
	}
	return errors.Join(m.translate(ctx, m.image, queued), m.blocked())
}

// translate adds the host's NAT entries to the workload of an image. A connection without one cannot follow.
func (m networkedTree) translate(ctx context.Context, img *image.Image, others []forward.Flow) (err error) {
	n, w := *img.Workload.Network, m.Managed
	direct := func(f forward.Flow) bool { return n.IsDirect(f.Local.Addr()) }
	connected := slices.DeleteFunc(hostnet.Connected(img), direct)
	if flows := hostnet.External(slices.DeleteFunc(slices.Concat(connected, others), direct)); len(flows) > 0 {
		if n.NAT, err = w.Translate(ctx, flows); err != nil {
			return err
		}
	}
	if w.TranslateUDP != nil && slices.ContainsFunc(img.Files, func(f image.File) bool { return f.UDP != nil }) {
		entries, err := w.TranslateUDP(ctx)
		if err != nil {
			return err
		}
		n.NAT = append(n.NAT, entries...)
	}
	img.Workload.Network = &n
	translated := make(map[forward.Flow]bool)
	for _, e := range n.NAT {
		if !e.UDP {
			translated[forward.Flow{Local: e.Local, Remote: e.Remote}] = true
		}
	}
	for _, f := range hostnet.External(connected) {
		if !translated[f] {
			m.dump.Degrade(m.config.Options.DropConnections || m.dump.Consent.Has(migrate.CodeOutsideEnd), migrate.CodeOutsideEnd, "close the connection, or give it up with --drop-connections",
				"the TCP connection between %v and %v stays within this host or its bridge, and would break", f.Local, f.Remote)
		}
	}
	return nil
}

func (m networkedTree) planForward(ctx context.Context, there []netip.Addr) error {
	return m.Prepared(ctx, there)
}

func (m networkedTree) forwardEarly(ctx context.Context) { _ = m.forwardHeld(ctx) } // Dispose tries again

// forwardHeld disconnects the container and sends its held packets on the page stream.
func (m networkedTree) forwardHeld(ctx context.Context) error {
	if err := m.Depart(ctx); err != nil {
		return fmt.Errorf("disconnecting the container: %w", err)
	}
	packets := m.network.ExportHeld()
	if divert := m.Divert; divert != nil && len(packets) > 0 {
		packets, _ = divert(ctx, packets) // lost packets are no reason to keep the old copy
	}
	if len(packets) > 0 {
		_ = m.stream.sender.Message(ctx, wire.KindPackets, packets) // or TCP retransmits them
	}
	return nil
}

// CheckAddressesFree reports the sockets of this host at service addresses that would migrate with a container.
func CheckAddressesFree(along []netip.Prefix) []migrate.Finding {
	return (&Group{}).CheckAddressesFree(along)
}

// CheckAddressesFree does the same, apart from the sockets of the containers in Inits.
func (g *Group) CheckAddressesFree(along []netip.Prefix) []migrate.Finding {
	d := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
	d.Group = g.processes
	if err := netsock.CheckAddressesAlong(d, along, nil); err != nil {
		d.Block(migrate.CodeAddressInUse, "try again", "%v", err)
	}
	return d.Blockers
}
