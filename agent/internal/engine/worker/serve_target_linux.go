package worker

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/agent/address"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// A targetServer runs an incoming migration inside the worker.
type targetServer struct {
	*server
	addresses []netip.Prefix // of a container's network
	obsolete  []netip.Prefix // to remove at the commit
	migration engine.Incoming
}

func (s *targetServer) register() {
	callReserve.handle(s.agent, s.reserve)
	callCommit.handle(s.agent, s.commit)
	serve(s.agent, callRelease, func(ctx context.Context, _ none) error { return s.migration.Release(ctx) })
	serve(s.agent, callReceive, func(ctx context.Context, ends endpoints) error {
		return s.migration.Receive(ctx, pageConn{s.pages, ends}, func() error { return notify(ctx, s.agent, onPrepared, false) })
	})
}

func (s *targetServer) reserve(ctx context.Context, req targetRequest) (out reservation, err error) {
	hostnet.Advertise(req.Common.Advertise)
	s.addresses = req.Setup.Addresses
	host, err := target.New(ctx, req.Setup.Groups, onHost(req.Setup.State))
	if err == nil {
		err = host.Keep(onHost(req.Setup.Records))
	}
	switch {
	case err != nil:
	case req.Common.Plan == nil:
		out, err = s.create(ctx, host, req)
	default:
		s.migration, err = local.Target{Host: host}.Recover(ctx, req.Common.Plan, s.save)
	}
	if in, ok := s.migration.(local.Incoming); ok {
		s.onFinish(in.Wait)
	}
	return out, err
}

func (s *targetServer) create(ctx context.Context, host *target.Host, req targetRequest) (out reservation, err error) {
	inventory, err := image.Decode(req.Inventory, nil)
	if err != nil {
		return out, err
	}
	managed := &target.Managed{Placeholder: req.Setup.Placeholder, Fresh: req.Setup.Fresh, Companions: req.Setup.Companions}
	managed.State = func(ctx context.Context, state []byte) error { return notify(ctx, s.agent, onState, state) }
	managed.Pager = func(ctx context.Context, r target.PagerRequest) error { return notify(ctx, s.agent, onPager, r) }
	if inventory.Workload.Has("net") {
		inventory.Addresses, inventory.Tracked = s.addresses, nil
	}
	if len(s.addresses) > 0 {
		if err := retain(s.addresses[1:]); err != nil {
			return out, err
		}
		managed.Adjust = s.adjust
		managed.Packets = func(packets []byte) { _ = hold.Import(packets, s.addresses[0].Addr()) } // or TCP retransmits them
	}
	s.migration, out.Blockers, out.Warnings, err = local.Target{Host: host, Managed: managed}.Reserve(ctx, engine.TargetConfig{
		Migration: req.Common.Migration, Inventory: inventory, InventoryRead: req.InventoryRead, Options: req.Common.Options, Save: s.save,
	})
	if s.migration != nil {
		out.PID = s.migration.PID()
	}
	return out, err
}

// adjust fits the final image to the container's addresses on this host.
func (s *targetServer) adjust(ctx context.Context, m *image.Image) ([]netip.Addr, error) {
	if m.Workload.Network == nil {
		return nil, errors.New("the final image lacks the container's network")
	}
	if err := Renumber(m, s.addresses); err != nil {
		return nil, err
	}
	s.obsolete = obsolete(m, s.addresses)
	if len(m.Workload.Network.NAT) == 0 {
		return nil, nil
	}
	return onExpect.call(ctx, s.agent, m.Workload.Network.NAT)
}

func (s *targetServer) commit(ctx context.Context, _ none) (engine.Ran, error) {
	if len(s.addresses) > 0 {
		if err := setARP(true, s.addresses); err != nil {
			return engine.Ran{}, err
		}
	}
	for _, p := range s.obsolete {
		_ = netlink.AddrDel(onLoopback(p)) // an earlier attempt may have removed it
	}
	return s.migration.Commit(ctx, func() {
		s.announce()
		_ = notify(ctx, s.agent, onAnnounce, false) // the agent announces again afterwards
	})
}

// announce tells the container's neighbours its new MAC address. Announcements can get lost, so it repeats them.
func (s *targetServer) announce() {
	if len(s.addresses) == 0 {
		return
	}
	_ = address.Announce(s.addresses[0])
	var repeating sync.WaitGroup
	repeating.Go(func() {
		for _, pause := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
			<-time.After(pause)
			_ = address.Announce(s.addresses[0])
		}
	})
	s.onFinish(repeating.Wait)
}
