package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/network/nat"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// An outgoing adds the host's and the manager's steps to the migration of one sandbox in a worker.
type outgoing struct {
	engine.Outgoing
	migration
	sender *worker.Sender

	// These are zero after a recovery.
	found            *sandbox.Found
	config, inWorker engine.SourceConfig
	meet             func(context.Context, source.Meeting) (bool, error)
	peers            map[netip.Addr]bool // of its connections
	group            []netip.Addr        // of the containers that migrate

	// Only the first member of a workload has these. They are nil for a destination of an earlier release.
	storage      *storage.Plan
	openFiles    func() (map[string]bool, error)
	mountedFiles []bindUse
	watch        *storage.Watch

	retiring sync.Mutex
	retired  bool
}

func (o *outgoing) newSender(g *source.Group) error {
	w, err := o.sandbox.Encode()
	main := o.sandbox.Main()
	setup := worker.SourceSetup{
		Workload: w, Upper: main.Upper, Streams: main.Streams, Records: o.records(), Pod: o.sandbox.IsPod(), Partial: partialLayers(o.storage),
		NoFastPath: o.managers.NoFastPath, Group: g, ARPIgnore: o.plan.ARPIgnore, CompanionStreams: make(map[int][][2]uint64), Provided: make(map[[2]uint64]string),
	}
	for _, m := range o.sandbox.Members {
		setup.CompanionStreams[m.PID], setup.Reconnects = m.Streams, append(setup.Reconnects, m.Reconnects...)
		maps.Copy(setup.Provided, m.Provided)
	}
	o.sender = &worker.Sender{View: o.plan.View, Hooks: o, Preflights: &o.managers.preflights, Setup: setup}
	return err
}

func (o *outgoing) Run(ctx context.Context, conn net.Conn, events engine.SourceEvents) error {
	err := eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, _ int, m *sandbox.Member) error {
		if err := o.save(); err != nil {
			return err
		}
		return keeper.Suspend(ctx, m.Instance)
	})
	if err != nil {
		return err
	}
	if o.watch, err = o.storage.WatchSource(ctx, o.openFiles); err != nil {
		return err
	}
	defer closeLater(o.watch)
	check := sync.OnceValue(func() error { return o.checkStorage(ctx) })
	if err := o.Outgoing.Run(ctx, conn, promising{events, o, check}); err != nil {
		return err
	}
	return check() // a dry run makes no promise
}

// promising checks the storage plan, and notes when the copy of the volumes was complete.
type promising struct {
	engine.SourceEvents
	*outgoing
	check func() error
}

func (p promising) Promise(m migrate.Measured) error {
	if err := cmp.Or(p.check(), p.noteCopied()); err != nil {
		return err
	}
	return p.SourceEvents.Promise(m)
}

// noteCopied writes the journal during the freeze only for volumes that the engine keeps no records of.
func (o *outgoing) noteCopied() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.plan.Left) > 0 {
		o.plan.Copied = time.Now()
	}
	if len(o.plan.View.Volumes) == 0 || o.sandbox.IsPod() {
		return nil
	}
	return o.saveLocked()
}

func (o *outgoing) Resume(ctx context.Context) (engine.Resumed, error) {
	if err := o.plan.NAT.StopForwarding(); err != nil {
		return engine.Resumed{}, err
	}
	r, err := o.Outgoing.Resume(ctx)
	if err != nil {
		return r, err
	}
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	return r, eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, _ int, m *sandbox.Member) error {
		return keeper.Continue(ctx, m.Instance)
	})
}

func (o *outgoing) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	return o.Outgoing.(engine.MemoryServer).ServeMemory(ctx, conn)
}

func (o *outgoing) HandOver(ctx context.Context) (withheld bool, err error) {
	return o.Outgoing.(engine.MemoryServer).HandOver(ctx)
}

func (o *outgoing) Dispose(ctx context.Context) (lost string, err error) {
	if lost, err = o.Outgoing.Dispose(ctx); err != nil {
		return lost, err
	}
	if o.sandbox.IsPod() { // the kubelet removes its files, and it never starts here again
		return lost, o.Retire(ctx)
	}
	o.plan.NAT.Forget()
	if o.plan.Network != nil {
		_ = nat.ForgetUDP(o.plan.Network) // otherwise they expire
	}
	for _, dir := range o.plan.Left {
		_ = source.RecordStale(o.managers.volumeRecords(), dir, o.plan.Copied) // without a record, the return trip may be refused
	}
	_ = o.plan.Memory.save(o.managers.answersDir()) // otherwise other units may be asked about the stale copies
	return lost, errors.Join(o.Retire(ctx), o.managers.each(o.sandbox, o.managers.noteDeparture))
}

// Retire has the managers remove the source's copy, once. It and the following methods implement [worker.SourceHooks].
func (o *outgoing) Retire(ctx context.Context) error {
	o.retiring.Lock()
	defer o.retiring.Unlock()
	if o.retired {
		return nil
	}
	if err := o.managers.remove(ctx, o.sandbox); err != nil {
		return fmt.Errorf("retiring the source's copy: %w", err)
	}
	o.retired = true
	return nil
}

func (o *outgoing) Capture(ctx context.Context) ([]byte, error) {
	states := make([]json.RawMessage, len(o.sandbox.Members))
	err := eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, i int, m *sandbox.Member) (err error) {
		states[i], err = keeper.Capture(ctx, m)
		return err
	})
	if err != nil {
		return nil, blocked(err)
	}
	return json.Marshal(states)
}

func (o *outgoing) Meet(ctx context.Context, m source.Meeting) (bool, error) { return o.meet(ctx, m) }

func (o *outgoing) container() nat.Container {
	return nat.Container{Network: o.plan.Network, Group: o.group, Service: o.config.Addresses}
}

func (o *outgoing) Translate(flows []forward.Flow) ([]image.Tracked, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, f := range flows {
		o.peers[f.Remote.Addr()] = true
	}
	return o.plan.NAT.Lookup(o.container(), flows, o.config.Options.DropConnections)
}

func (o *outgoing) TranslateUDP() ([]image.Tracked, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.config.Addresses) == 0 { // datagrams are not forwarded
		return nil, nil
	}
	return o.plan.NAT.LookupUDP(o.container())
}

func (o *outgoing) Divert(packets []byte) ([]byte, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	direct, wire, _ := o.plan.NAT.Divert(o.container(), packets) // what is lost is as in a network
	_ = hold.Send(wire)
	return direct, nil
}

func (o *outgoing) PlanForward(there []netip.Addr) error {
	return o.update(func() error { return o.plan.NAT.PlanForward(o.config.Migration, o.config.Addresses, there) })
}

func (o *outgoing) Forward() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.plan.NAT.StartForwarding(o.saveLocked)
}
