package worker

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// outgoing serves the source's methods.
type outgoing struct {
	*server
	network   *image.WorkloadNetwork
	migration *source.Migration
	departing sync.Mutex
	departed  bool
}

var _ source.Events = (*outgoing)(nil)

func (o *outgoing) register() {
	Inspect.handle(o.agent, o.inspect)
	Begin.handle(o.agent, o.begin)
	Run.handle(o.agent, func(ctx context.Context, ends Endpoints) (None, error) {
		return false, o.migration.Run(ctx, pageConn{o.pages, ends}, o)
	})
	Measured.handle(o.agent, func(context.Context, None) (source.Measured, error) { return o.migration.Measured(), nil })
	Resume.handle(o.agent, func(ctx context.Context, _ None) (source.Resumed, error) {
		unmuted := o.mute(false)
		r, err := o.migration.Resume(ctx)
		return r, errors.Join(err, unmuted)
	})
	Dispose.handle(o.agent, func(ctx context.Context, _ None) (string, error) { return o.migration.Dispose(ctx) })
}

// open returns the engine and the configuration of its migration.
func (o *outgoing) open(ctx context.Context, in Outgoing) (*source.Host, source.Config, error) {
	in.apply()
	o.network = in.Workload.Network
	config := source.Config{
		Migration: in.Migration, Epoch: in.Epoch, PID: in.PID, Options: in.Options, Addresses: in.Addresses, Save: saver[source.Plan](o.server),
		Live: func(migration string) bool {
			live, err := Live.call(context.Background(), o.agent, migration)
			return live || err != nil
		},
	}
	if in.Workload.Has("net") { // its own addresses take the place of the host's service addresses
		config.Addresses, config.Options.WithAddresses = nil, nil
	}
	if o.network != nil {
		config.Addresses = o.network.Addresses
		for _, p := range config.Addresses {
			config.Options.WithAddresses = append(config.Options.WithAddresses, p.Addr())
		}
	}
	if in.AwaitFreeze {
		config.AwaitFreeze = func(ctx context.Context, estimate time.Duration) error {
			return notify(ctx, o.server, AwaitFreeze, estimate)
		}
	}
	host, err := source.New(ctx, source.HostConfig{
		Own: func(pid int) bool { return pid == os.Getppid() },
		Managed: &source.Managed{
			Workload: in.Workload, Upper: onHost(in.Upper), Streams: in.Streams, Depart: o.depart,
			Retire: func(ctx context.Context) error { return notify(ctx, o.server, Retire, false) },
			Translate: func(ctx context.Context, flows []forward.Flow) ([]image.Tracked, error) {
				return Translate.call(ctx, o.agent, flows)
			},
			Prepared: func(ctx context.Context, there []netip.Addr) error {
				return errors.Join(o.mute(true), notify(ctx, o.server, PlanForward, there))
			},
		},
	})
	if err == nil {
		host.Preflights.Put(in.PID, in.Preflight)
		host.Keep(onHost(in.Keep))
		o.onFinish(host.Wait)
	}
	return host, config, err
}

func (o *outgoing) inspect(ctx context.Context, in Outgoing) (out Inspection, err error) {
	host, config, err := o.open(ctx, in)
	if err != nil {
		return out, err
	}
	found, err := host.Inspect(ctx, config)
	if err != nil {
		return out, err
	}
	out = Inspection{Tree: found.Tree, Blockers: found.Blockers, Warnings: found.Warnings, Objects: found.Objects, FDs: make(map[int]int)}
	out.Preflight = host.Preflights.Take(in.PID)
	for i, object := range found.Objects {
		if object.FD != nil {
			out.FDs[i] = *object.FD
		}
	}
	if found.Inventory != nil {
		out.Inventory, err = found.Inventory.Encode()
	}
	return out, err
}

func (o *outgoing) begin(ctx context.Context, in Outgoing) (None, error) {
	host, config, err := o.open(ctx, in)
	if err != nil {
		return false, err
	}
	if in.Plan == nil {
		o.migration, err = host.Start(ctx, config)
		return false, err
	}
	var plan source.Plan
	if err = json.Unmarshal(in.Plan, &plan); err == nil {
		o.migration, err = host.Recover(ctx, plan, config.Save)
	}
	return false, err
}

// mute stops or resumes ARP replies for an address that the destination is about to take.
func (o *outgoing) mute(on bool) error {
	if o.network == nil || !o.network.Shared {
		return nil
	}
	return setARP(!on, o.network.Addresses)
}

func (o *outgoing) depart(ctx context.Context) error {
	o.departing.Lock()
	defer o.departing.Unlock()
	if o.departed {
		return nil
	}
	err := notify(ctx, o.server, Forward, false)
	if err == nil {
		err = disconnect(o.network.Addresses[0])
	}
	o.departed = err == nil
	return err
}

// Progress implements [source.Events], as do the following methods.
func (o *outgoing) Progress(p migrate.Progress) {
	_ = notify(context.Background(), o.server, Progress, p)
}

// Frozen tells the agent.
func (o *outgoing) Frozen() { _ = notify(context.Background(), o.server, Frozen, true) }

// Unfrozen tells the agent.
func (o *outgoing) Unfrozen() { _ = notify(context.Background(), o.server, Frozen, false) }

// Promise has the agent journal the promise.
func (o *outgoing) Promise(m source.Measured) error {
	return notify(context.Background(), o.server, Promise, m)
}
