package worker

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A sourceServer runs an outgoing migration inside the worker.
type sourceServer struct {
	*server
	network   *image.WorkloadNetwork
	arpIgnore string
	pod       bool
	migration engine.Outgoing

	departing sync.Mutex
	departed  bool
}

func (s *sourceServer) register() {
	callInspect.handle(s.agent, s.inspect)
	serve(s.agent, callStart, s.start)
	serve(s.agent, callRun, func(ctx context.Context, ends endpoints) error {
		return s.migration.Run(ctx, s.pageStream(ends), s)
	})
	callMeasured.handle(s.agent, func(context.Context, none) (migrate.Measured, error) { return s.migration.Measured(), nil })
	callDispose.handle(s.agent, func(ctx context.Context, _ none) (string, error) { return s.migration.Dispose(ctx) })
	callServeMemory.handle(s.agent, s.serveMemory)
	callHandOver.handle(s.agent, func(ctx context.Context, _ none) (bool, error) {
		return s.migration.(engine.MemoryServer).HandOver(ctx)
	})
	callResume.handle(s.agent, func(ctx context.Context, _ none) (engine.Resumed, error) {
		var unmuted error
		if isDirect(s.network) {
			unmuted = unmute(s.network, s.arpIgnore)
		} else if s.pod {
			unmuted = podnet.StopForwarding()
		}
		r, err := s.migration.Resume(ctx)
		return r, errors.Join(err, unmuted)
	})
}

// open returns the engine and the configuration of its migration.
func (s *sourceServer) open(ctx context.Context, req sourceRequest) (local.Source, engine.SourceConfig, error) {
	hostnet.Advertise(req.Common.Advertise)
	w := req.Setup.Workload
	config := engine.SourceConfig{
		Migration: req.Common.Migration, Epoch: req.Epoch, PID: req.PID, Options: req.Common.Options, Addresses: req.Addresses, Save: s.save,
		Live: func(migration string) bool {
			live, err := onLive.call(context.Background(), s.agent, migration)
			return live || err != nil
		},
	}
	if w.Has("net") { // its own addresses take the place of the host's service addresses
		config.Addresses, config.Options.WithAddresses = nil, nil
	}
	if s.network, s.arpIgnore = w.Network, req.Setup.ARPIgnore; s.network != nil {
		config.Addresses = s.network.Addresses
		for _, p := range config.Addresses {
			config.Options.WithAddresses = append(config.Options.WithAddresses, p.Addr())
		}
	}
	if req.AwaitFreeze {
		config.AwaitFreeze = func(ctx context.Context, d time.Duration) error { return notify(ctx, s.agent, onAwaitFreeze, d) }
	}
	hostConfig := source.HostConfig{
		NoFastPath: req.Setup.NoFastPath,
		Own:        func(pid int) bool { return pid == os.Getppid() },
		Managed: &source.Managed{
			Workload: w, Upper: onHost(req.Setup.Upper), Partial: req.Setup.Partial, Streams: req.Setup.Streams, Depart: s.depart,
			CompanionStreams: req.Setup.CompanionStreams, Provided: req.Setup.Provided, Reconnects: req.Setup.Reconnects,
			Capture: func(ctx context.Context) ([]byte, error) { return onCapture.call(ctx, s.agent, false) },
			Retire:  func(ctx context.Context) error { return notify(ctx, s.agent, onRetire, false) },
			Translate: func(ctx context.Context, flows []forward.Flow) ([]image.Tracked, error) {
				return onTranslate.call(ctx, s.agent, flows)
			},
			TranslateUDP: func(ctx context.Context) ([]image.Tracked, error) { return onTranslateUDP.call(ctx, s.agent, false) },
			Divert:       func(ctx context.Context, packets []byte) ([]byte, error) { return onDivert.call(ctx, s.agent, packets) },
			Group:        req.Setup.Group,
			Meet:         func(ctx context.Context, m source.Meeting) (bool, error) { return onSourceStage.call(ctx, s.agent, m) },
			Prepared: func(ctx context.Context, there []netip.Addr) error {
				return errors.Join(mute(s.network), notify(ctx, s.agent, onPlanForward, there))
			},
		},
	}
	if s.pod = req.Setup.Pod; s.pod {
		leavePod(hostConfig.Managed)
	}
	host, err := source.New(ctx, hostConfig)
	if err == nil {
		host.Preflights.Put(req.PID, req.Preflight)
		host.Keep(onHost(req.Setup.Records))
		s.onFinish(host.Wait)
	}
	return local.Source{Host: host}, config, err
}

func (s *sourceServer) inspect(ctx context.Context, req sourceRequest) (out inspection, err error) {
	sender, config, err := s.open(ctx, req)
	if err != nil {
		return out, err
	}
	in, err := sender.Inspect(ctx, config)
	if err != nil {
		return out, err
	}
	out = inspection{sender.Host.Preflights.Take(req.PID), in.Tree, in.Blockers, in.Warnings, in.Objects, make(map[int]int), nil}
	for i, object := range in.Objects {
		if object.FD != nil {
			out.FDs[i] = *object.FD
		}
	}
	if in.Inventory != nil {
		out.Inventory, err = in.Inventory.Encode()
	}
	return out, err
}

func (s *sourceServer) start(ctx context.Context, req sourceRequest) error {
	sender, config, err := s.open(ctx, req)
	switch {
	case err != nil:
	case req.Common.Plan == nil:
		s.migration, err = sender.Start(ctx, config)
	default:
		s.migration, err = sender.Recover(ctx, req.Common.Plan, s.save)
	}
	return err
}

// serveMemory answers post-copy requests on a socket that the agent has open.
func (s *sourceServer) serveMemory(ctx context.Context, theirs int) (migrate.PostCopy, error) {
	conn, err := connOfAgent(os.Getppid(), theirs)
	if err != nil {
		return migrate.PostCopy{}, err
	}
	return s.migration.(engine.MemoryServer).ServeMemory(ctx, conn)
}

func (s *sourceServer) depart(ctx context.Context) error {
	s.departing.Lock()
	defer s.departing.Unlock()
	if s.departed {
		return nil
	}
	err := notify(ctx, s.agent, onForward, false)
	if err == nil {
		err = disconnect(s.network)
	}
	s.departed = err == nil
	return err
}

// These pass the engine's events on. If the agent is gone, the worker is about to die.

func (s *sourceServer) Progress(p migrate.Progress) {
	_ = notify(context.Background(), s.agent, onProgress, p)
}

func (s *sourceServer) Frozen() { _ = notify(context.Background(), s.agent, onFrozen, true) }

func (s *sourceServer) Unfrozen() { _ = notify(context.Background(), s.agent, onFrozen, false) }

func (s *sourceServer) Promise(m migrate.Measured) error {
	return notify(context.Background(), s.agent, onPromise, m)
}
