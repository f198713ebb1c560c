package worker

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/agent/address"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// incoming serves the destination's methods.
type incoming struct {
	*server
	addresses []netip.Prefix // of a container's network
	obsolete  []netip.Prefix // to remove at the commit
	shell     *target.Shell
}

func (i *incoming) register() {
	Reserve.handle(i.agent, i.reserve)
	Receive.handle(i.agent, func(ctx context.Context, ends Endpoints) (None, error) {
		return false, i.shell.Receive(ctx, pageConn{i.pages, ends}, func() error { return notify(ctx, i.server, Prepared, false) })
	})
	Commit.handle(i.agent, i.commit)
	Release.handle(i.agent, func(ctx context.Context, _ None) (None, error) { return false, i.shell.Release(ctx) })
}

func (i *incoming) reserve(ctx context.Context, in Incoming) (out Reservation, err error) {
	in.apply()
	i.addresses = in.Addresses
	host, err := target.New(ctx, in.Groups, onHost(in.State))
	if err != nil {
		return out, err
	}
	if err := host.Keep(onHost(in.Keep)); err != nil {
		return out, err
	}
	if in.Plan != nil {
		var plan target.Plan
		if err = json.Unmarshal(in.Plan, &plan); err == nil {
			i.shell, err = host.Recover(ctx, plan, saver[target.Plan](i.server))
		}
	} else {
		out, err = i.create(ctx, host, in)
	}
	if i.shell != nil {
		i.onFinish(i.shell.Wait)
	}
	return out, err
}

func (i *incoming) create(ctx context.Context, host *target.Host, in Incoming) (out Reservation, err error) {
	inventory, err := image.Decode(in.Inventory, nil)
	if err != nil {
		return out, err
	}
	managed := &target.Managed{Placeholder: in.Placeholder, Fresh: in.Fresh}
	if inventory.Workload.Has("net") {
		inventory.Addresses, inventory.Tracked = i.addresses, nil
	}
	if len(i.addresses) > 0 {
		if err := retain(i.addresses[1:]); err != nil {
			return out, err
		}
		managed.Adjust = i.adjust
		managed.Packets = func(packets []byte) { _ = hold.Import(packets, i.addresses[0].Addr()) } // or TCP retransmits them
	}
	i.shell, out.Blockers, out.Warnings, err = host.Reserve(ctx, target.Config{
		Migration: in.Migration, Inventory: inventory, InventoryRead: in.InventoryRead, Options: in.Options,
		Managed: managed, Save: saver[target.Plan](i.server),
	})
	if i.shell != nil {
		out.PID = i.shell.PID()
	}
	return out, err
}

// adjust fits the final image to the container's addresses on this host.
func (i *incoming) adjust(ctx context.Context, m *image.Image) ([]netip.Addr, error) {
	if m.Workload.Network == nil {
		return nil, errors.New("the final image lacks the container's network")
	}
	if err := Renumber(m, i.addresses); err != nil {
		return nil, err
	}
	i.obsolete = obsolete(m, i.addresses)
	if len(m.Workload.Network.NAT) == 0 {
		return nil, nil
	}
	return Expect.call(ctx, i.agent, m.Workload.Network.NAT)
}

func (i *incoming) commit(ctx context.Context, _ None) (target.Ran, error) {
	if len(i.addresses) > 0 {
		if err := setARP(true, i.addresses); err != nil {
			return target.Ran{}, err
		}
	}
	for _, p := range i.obsolete {
		_ = netlink.AddrDel(onLoopback(p)) // an earlier attempt may have removed it
	}
	return i.shell.Commit(ctx, func() {
		i.announce()
		_ = notify(ctx, i.server, Announce, false) // the agent announces again afterwards
	})
}

// announce tells the container's neighbours its new MAC address. Announcements can get lost, so it repeats them.
func (i *incoming) announce() {
	if len(i.addresses) == 0 {
		return
	}
	_ = address.Announce(i.addresses[0])
	done := make(chan struct{})
	i.onFinish(func() { <-done })
	go func() {
		defer close(done)
		for _, pause := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
			<-time.After(pause)
			_ = address.Announce(i.addresses[0])
		}
	}()
}
