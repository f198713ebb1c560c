package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A Sender is the [engine.Sender] of one workload. Each inspection and migration gets a worker of its own.
type Sender struct {
	View       View
	Setup      SourceSetup
	Hooks      SourceHooks
	Preflights *source.Preflights // passes the result of an inspection on to the migration's worker
}

// SourceSetup describes a running workload. Paths are the host's.
type SourceSetup struct {
	Workload image.Workload
	Upper    string      // as in source.Managed
	Streams  [][2]uint64 // likewise
	Records  string      // directory for the workload's records that survive a reboot
}

// SourceHooks are the steps that need the host's namespaces. See [source.Managed] for when they are called.
type SourceHooks interface {
	Retire(ctx context.Context) error
	Translate(flows []forward.Flow) ([]image.Tracked, error)
	PlanForward(there []netip.Addr) error
	Forward() error
}

// Inspect implements [engine.Sender].
func (s *Sender) Inspect(ctx context.Context, c engine.SourceConfig) (engine.Inspection, error) {
	o := &outgoing{sender: s, config: c}
	if err := o.start(); err != nil {
		return engine.Inspection{}, err
	}
	defer o.close(ctx)
	in, err := callInspect.call(ctx, o.peer, o.request())
	if err != nil {
		return engine.Inspection{}, err
	}
	s.Preflights.Put(c.PID, in.Preflight)
	for i, fd := range in.FDs {
		in.Objects[i].FD = &fd
	}
	out := engine.Inspection{Tree: in.Tree, Blockers: in.Blockers, Warnings: in.Warnings, Objects: in.Objects}
	if in.Inventory != nil {
		out.Inventory, err = image.Decode(in.Inventory, nil)
	}
	return out, err
}

// Start implements [engine.Sender].
func (s *Sender) Start(ctx context.Context, c engine.SourceConfig) (engine.Outgoing, error) {
	o := &outgoing{sender: s, config: c}
	if err := o.start(); err != nil {
		return nil, err
	}
	req := o.request()
	req.Preflight = s.Preflights.Take(c.PID)
	if _, err := callStart.call(ctx, o.peer, req); err != nil {
		o.dismiss()
		return nil, err
	}
	return o, nil
}

// Recover implements [engine.Sender]. The plan is nil if the worker had not saved one.
func (s *Sender) Recover(_ context.Context, plan json.RawMessage, save func(json.RawMessage) error) (engine.Outgoing, error) {
	o := &outgoing{sender: s, config: engine.SourceConfig{Save: save}}
	o.plan.set(plan)
	return o, nil
}

// An outgoing is the agent's handle of a migration in a worker.
type outgoing struct {
	*process // nil until a worker is needed
	sender   *Sender
	config   engine.SourceConfig
	plan     lastPlan

	mu       sync.Mutex
	measured migrate.Measured // the worker's last answer
	finished *engine.Resumed  // set once the worker has resumed or disposed of the tree
}

func (o *outgoing) request() sourceRequest {
	c := &o.config
	return sourceRequest{
		Common: request{c.Migration, c.Options, o.plan.get(), hostnet.Advertised()}, Setup: o.sender.Setup,
		Epoch: c.Epoch, PID: c.PID, Addresses: c.Addresses, AwaitFreeze: c.AwaitFreeze != nil,
	}
}

// start starts a worker and serves its callbacks.
func (o *outgoing) start() (err error) {
	c, hooks := o.config, o.sender.Hooks
	if o.process, err = startProcess(o.sender.View, &o.plan, c.Save); err != nil {
		return err
	}
	onLive.handle(o.peer, func(_ context.Context, id string) (bool, error) { return c.Live != nil && c.Live(id), nil })
	onTranslate.handle(o.peer, func(_ context.Context, flows []forward.Flow) ([]image.Tracked, error) { return hooks.Translate(flows) })
	serve(o.peer, onAwaitFreeze, c.AwaitFreeze)
	serve(o.peer, onRetire, func(ctx context.Context, _ none) error { return hooks.Retire(ctx) })
	serve(o.peer, onPlanForward, func(_ context.Context, there []netip.Addr) error { return hooks.PlanForward(there) })
	serve(o.peer, onForward, func(context.Context, none) error { return hooks.Forward() })
	return nil
}

// restart replaces a worker that has died. It reports false if there is none afterwards, also if nothing needs to be undone.
func (o *outgoing) restart(ctx context.Context) (bool, error) {
	if !o.gone() || o.plan.get() == nil {
		return !o.gone(), nil
	}
	if err := o.start(); err != nil {
		return false, err
	}
	_, err := callStart.call(ctx, o.peer, o.request())
	if err != nil {
		o.close(ctx)
	}
	return err == nil, err
}

func (o *outgoing) Run(ctx context.Context, conn net.Conn, events engine.SourceEvents) error {
	serve(o.peer, onProgress, func(_ context.Context, p migrate.Progress) error { events.Progress(p); return nil })
	serve(o.peer, onPromise, func(_ context.Context, m migrate.Measured) error { return events.Promise(m) })
	serve(o.peer, onFrozen, func(_ context.Context, frozen bool) error {
		if frozen {
			events.Frozen()
		} else {
			events.Unfrozen()
		}
		return nil
	})
	return notify(ctx, o.peer, callRun, o.proxy(conn))
}

func (o *outgoing) Measured() migrate.Measured {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.finished == nil && !o.gone() {
		if m, err := callMeasured.call(context.Background(), o.peer, false); err == nil {
			o.measured = m
		}
	}
	return o.measured
}

// finish keeps the worker's result and dismisses it.
func (o *outgoing) finish(r engine.Resumed) {
	o.Measured()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.finished = &r
	o.dismiss()
}

func (o *outgoing) Resume(ctx context.Context) (engine.Resumed, error) {
	if o.finished != nil {
		return *o.finished, nil
	}
	if running, err := o.restart(ctx); !running {
		return engine.Resumed{}, err
	}
	r, err := callResume.call(ctx, o.peer, false)
	if err == nil {
		o.finish(r)
	}
	return r, err
}

func (o *outgoing) Dispose(ctx context.Context) (lost string, err error) {
	if o.finished != nil {
		return o.finished.Lost, nil
	}
	if running, err := o.restart(ctx); !running {
		return "", cmp.Or(err, errors.New("the journal has no record of the frozen copy"))
	}
	if lost, err = callDispose.call(ctx, o.peer, false); err == nil {
		o.finish(engine.Resumed{Lost: lost})
	}
	return lost, err
}
