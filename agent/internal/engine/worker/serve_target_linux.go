package worker

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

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
	setup     TargetSetup
	migration engine.Incoming
}

func (s *targetServer) register() {
	callReserve.handle(s.agent, s.reserve)
	callCommit.handle(s.agent, s.commit)
	serve(s.agent, callRelease, func(ctx context.Context, _ none) error { return s.migration.Release(ctx) })
	serve(s.agent, callReceive, func(ctx context.Context, ends endpoints) error {
		return s.migration.Receive(ctx, s.pageStream(ends), func() error { return notify(ctx, s.agent, onPrepared, false) })
	})
}

func (s *targetServer) reserve(ctx context.Context, req targetRequest) (out reservation, err error) {
	hostnet.Advertise(req.Common.Advertise)
	s.setup = req.Setup
	host, err := target.New(ctx, req.Setup.Groups, onHost(req.Setup.State))
	if err == nil {
		err = host.Keep(onHost(req.Setup.Records))
	}
	if req.Setup.NoFastPath {
		host.DisableFastPath()
	}
	switch {
	case err != nil:
	case req.Common.Plan == nil:
		out, err = s.create(ctx, host, req)
	default:
		s.migration, err = local.Target{Host: host}.Recover(ctx, req.Common.Plan, s.save)
	}
	if in, ok := s.migration.(local.Incoming); ok {
		if s.onFinish(in.Wait); s.setup.Grouped {
			in.JoinGroup(func(ctx context.Context, stage target.Stage) (bool, error) {
				return onTargetStage.call(ctx, s.agent, stage)
			})
		}
	}
	return out, err
}

func (s *targetServer) create(ctx context.Context, host *target.Host, req targetRequest) (out reservation, err error) {
	inventory, err := image.Decode(req.Inventory, nil)
	if err != nil {
		return out, err
	}
	managed := &target.Managed{Placeholder: req.Setup.Placeholder, Fresh: req.Setup.Fresh, Partial: req.Setup.Partial, Companions: req.Setup.Companions}
	managed.State = func(ctx context.Context, state []byte) error { return notify(ctx, s.agent, onState, state) }
	managed.Pager = func(ctx context.Context, r target.PagerRequest) error { return notify(ctx, s.agent, onPager, r) }
	if s.setup.Grouped {
		managed.Exchange = s.exchange
	}
	if inventory.Workload.Has("net") {
		inventory.Addresses, inventory.Tracked = nil, nil
	}
	if n := s.setup.Network; n != nil {
		if err := errors.Join(setFormer(n.Former), mute(n)); err != nil {
			return out, err
		}
		inventory = inventory.Readdressed(s.setup.Readdressing)
		inventory.Addresses = n.Addresses
		managed.Addresses, managed.Adjust, managed.Packets = s.setup.Readdressing, s.adjust, s.deliver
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
	m.Addresses, m.Tracked = s.setup.Network.Addresses, nil
	if s.setup.Pod {
		return nil, enterPod(m.Workload.Network.NAT, s.setup.Readdressing)
	}
	if len(m.Workload.Network.NAT) == 0 {
		return nil, nil
	}
	return onExpect.call(ctx, s.agent, m.Workload.Network.NAT)
}

// deliver gives the container the packets that the source has held. What is lost is as in a network.
func (s *targetServer) deliver(packets []byte) {
	packets, _ = hold.Edit(packets, func(h *hold.Header) bool {
		s.setup.Readdressing.Set(&h.From, &h.To)
		return s.setup.Network.Has(h.To.Addr())
	})
	_ = hold.Replay(packets)
}

func (s *targetServer) commit(ctx context.Context, _ none) (engine.Ran, error) {
	if n := s.setup.Network; n != nil && !s.setup.Pod {
		if err := unmute(n, s.setup.ARPIgnore); err != nil {
			return engine.Ran{}, err
		}
	}
	return s.migration.Commit(ctx, func() {
		s.announce()
		_ = notify(ctx, s.agent, onAnnounce, false) // the agent announces again afterwards
	})
}

// announce tells the container's neighbours its new MAC address. Announcements can get lost, so it repeats them.
func (s *targetServer) announce() {
	if s.setup.Network == nil || s.setup.Pod {
		return
	}
	once := func() {
		for _, p := range s.setup.Network.Addresses {
			_ = address.Announce(p)
		}
	}
	once()
	var repeating sync.WaitGroup
	repeating.Go(func() {
		for _, pause := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
			<-time.After(pause)
			once()
		}
	})
	s.onFinish(repeating.Wait)
}
