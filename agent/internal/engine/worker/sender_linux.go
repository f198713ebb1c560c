package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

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
	Pod              bool // it is a container of a Kubernetes pod
	Workload         image.Workload
	Upper            string               // as in source.Managed
	Partial          map[string][]string  // likewise
	Streams          [][2]uint64          // likewise
	CompanionStreams map[int][][2]uint64  // likewise
	Reconnects       []string             // likewise
	Provided         map[[2]uint64]string // likewise
	Group            *source.Group        // likewise
	ARPIgnore        string               // as [ARPIgnore] returns it
	NoFastPath       bool                 // as in source.HostConfig
	Records          string               // directory for the workload's records that survive a reboot
}

// SourceHooks are the steps that need the host's namespaces. See [source.Managed] for when they are called.
type SourceHooks interface {
	Retire(ctx context.Context) error
	Capture(ctx context.Context) ([]byte, error)
	Translate(flows []forward.Flow) ([]image.Tracked, error)
	TranslateUDP() ([]image.Tracked, error)
	Divert(packets []byte) ([]byte, error)
	Meet(ctx context.Context, m source.Meeting) (retry bool, err error)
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

	starting  sync.Mutex  // guards process, which ServeMemory may replace beside the other methods
	dismissed atomic.Bool // the migration is over, and needs no further worker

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
	onTranslateUDP.handle(o.peer, func(context.Context, none) ([]image.Tracked, error) { return hooks.TranslateUDP() })
	onDivert.handle(o.peer, func(_ context.Context, packets []byte) ([]byte, error) { return hooks.Divert(packets) })
	onSourceStage.handle(o.peer, hooks.Meet)
	onCapture.handle(o.peer, func(ctx context.Context, _ none) ([]byte, error) { return hooks.Capture(ctx) })
	serve(o.peer, onAwaitFreeze, c.AwaitFreeze)
	serve(o.peer, onRetire, func(ctx context.Context, _ none) error { return hooks.Retire(ctx) })
	serve(o.peer, onPlanForward, func(_ context.Context, there []netip.Addr) error { return hooks.PlanForward(there) })
	serve(o.peer, onForward, func(context.Context, none) error { return hooks.Forward() })
	return nil
}

// worker returns the present worker, which may be nil or gone.
func (o *outgoing) worker() *process {
	o.starting.Lock()
	defer o.starting.Unlock()
	return o.process
}

// restart replaces a worker that has died. It returns nil if there is none afterwards, also if nothing needs to be undone.
func (o *outgoing) restart(ctx context.Context) (*process, error) {
	o.starting.Lock()
	defer o.starting.Unlock()
	switch {
	case !o.gone():
		return o.process, nil
	case o.plan.get() == nil || o.dismissed.Load():
		return nil, nil
	}
	if err := o.start(); err != nil {
		return nil, err
	}
	if _, err := callStart.call(ctx, o.peer, o.request()); err != nil {
		o.close(ctx)
		return nil, err
	}
	return o.process, nil
}

var errNoCopy = errors.New("the journal has no record of the frozen copy")

func (o *outgoing) Run(ctx context.Context, conn net.Conn, events engine.SourceEvents) error {
	w := o.worker()
	serve(w.peer, onProgress, func(_ context.Context, p migrate.Progress) error { events.Progress(p); return nil })
	serve(w.peer, onPromise, func(_ context.Context, m migrate.Measured) error { return events.Promise(m) })
	serve(w.peer, onFrozen, func(_ context.Context, frozen bool) error {
		if frozen {
			events.Frozen()
		} else {
			events.Unfrozen()
		}
		return nil
	})
	return notify(ctx, w.peer, callRun, w.proxy(conn))
}

func (o *outgoing) Measured() migrate.Measured {
	o.mu.Lock()
	defer o.mu.Unlock()
	if w := o.worker(); o.finished == nil && !w.gone() {
		if m, err := callMeasured.call(context.Background(), w.peer, false); err == nil {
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
	o.dismissed.Store(true)
	o.worker().dismiss()
}

func (o *outgoing) Resume(ctx context.Context) (engine.Resumed, error) {
	if o.finished != nil {
		return *o.finished, nil
	}
	w, err := o.restart(ctx)
	if w == nil {
		return engine.Resumed{}, err
	}
	r, err := callResume.call(ctx, w.peer, false)
	if err == nil {
		o.finish(r)
	}
	return r, err
}

func (o *outgoing) Dispose(ctx context.Context) (lost string, err error) {
	if o.finished != nil {
		return o.finished.Lost, nil
	}
	w, err := o.restart(ctx)
	if w == nil {
		return "", cmp.Or(err, errNoCopy)
	}
	if lost, err = callDispose.call(ctx, w.peer, false); err == nil {
		o.finish(engine.Resumed{Lost: lost})
	}
	return lost, err
}

var _ engine.MemoryServer = (*outgoing)(nil)

func (o *outgoing) HandOver(ctx context.Context) (withheld bool, err error) {
	w, err := o.restart(ctx)
	if w == nil {
		return false, cmp.Or(err, errNoCopy)
	}
	return callHandOver.call(ctx, w.peer, false)
}

// ServeMemory proxies each connection through a socket pair of its own.
func (o *outgoing) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	defer conn.Close()
	w, err := o.restart(ctx)
	if w == nil {
		return migrate.PostCopy{}, cmp.Or(err, errNoCopy)
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return migrate.PostCopy{}, err
	}
	defer ours.Close()
	sent := splice(ours, conn)
	result, err := callServeMemory.call(ctx, w.peer, int(theirs.Fd()))
	if err := errors.Join(err, theirs.Close()); err != nil {
		return result, err
	}
	select { // the destination may wait for the worker's last bytes
	case <-sent:
	case <-ctx.Done():
	}
	return result, nil
}
