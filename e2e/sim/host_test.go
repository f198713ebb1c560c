package sim

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing/fstest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A host is the machine of an agent. What it has outlives the agent, and goes with the power.
type host struct {
	node
	copies    map[int]*instance // by PID
	pagers    map[string]*pager // by migration
	journal   fstest.MapFS
	addresses map[netip.Addr]bool
	silent    map[string][]netip.Addr
	detours   map[string]agent.Detour
}

type agentServer = migratev1.AgentServer

func (w *world) addHosts(names ...string) {
	for _, name := range names {
		h := &host{node: node{w: w, name: name}}
		h.run, h.died = h.serve, h.lose
		h.lose(true)
		w.hosts = append(w.hosts, h)
	}
}

func (w *world) host(name string) *host {
	return w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h.name == name })]
}

func (h *host) lose(power bool) {
	for _, p := range h.w.programs {
		if c := h.copies[p.pid]; c != nil && (power || c.state == empty) { // which is traced, and dies with its tracer
			h.destroy(c)
		}
	}
	if power {
		h.pagers, h.detours = map[string]*pager{}, map[string]agent.Detour{}
		h.copies, h.journal, h.addresses, h.silent = map[int]*instance{}, fstest.MapFS{}, map[netip.Addr]bool{}, map[string][]netip.Addr{}
	}
}

func (h *host) serve(l *life) error {
	k, timing := kernel{h, l}, agent.DefaultTiming()
	timing.Keep = 2 * longestDelay // or it takes long to see that nothing is left
	asked := 0
	a, err := agent.New(agent.Config{Host: h.name, Source: source{k}, Target: target{k}, Addresses: device{k}, Timing: timing, Logger: l.logger}, store{k}, agent.Surroundings{
		Ask: func(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) (err error) {
			for range h.w.servers {
				patient, cancel := context.WithTimeout(ctx, timing.Report)
				to := h.w.servers[asked%len(h.w.servers)]
				err = call(patient, migratev1.NewCoordinatorClient(channel{from: l, to: &to.node, service: &migratev1.Coordinator_ServiceDesc}))
				cancel()
				if code := status.Code(err); ctx.Err() != nil || code != codes.Unavailable && code != codes.DeadlineExceeded {
					break
				}
				asked++
			}
			return err
		},
		Dial: func(ctx context.Context, name, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, timing.Greeting)
			defer cancel()
			return l.dial(ctx, &h.w.host(name).node)
		},
		PageAddress: h.name, Detours: device{k},
		Close: func() error {
			l.serves = nil
			l.serving.Wait()
			return nil
		},
		Glance: func(pid int, busy string) (look agent.Inspection, ok bool) {
			if busy != "" {
				look.Blockers = append(look.Blockers, migrate.Busy(busy, h.name, pid))
			}
			return look, busy == ""
		},
	})
	if err != nil {
		return err
	}
	terminated := make(chan struct{})
	l.serves, l.stop = greeter{a.Orders(), a, k}, sync.OnceFunc(func() { close(terminated) })
	select {
	case <-l.ctx.Done():
		return a.Close()
	case <-terminated:
		ctx, cancel := context.WithTimeout(l.ctx, 20*time.Second)
		defer cancel()
		return a.Shutdown(ctx)
	}
}

// A kernel is a host as one life of its agent has it.
type kernel struct {
	*host
	life *life
}

var errEngine = errors.New("the kernel says no")

// try is a step that can fail.
func (k kernel) try(what string) error {
	if err := k.life.step(what); err != nil || k.fails == 0 {
		return err
	}
	k.fails--
	return errEngine
}

// A store is the journal's.
type store struct{ kernel }

func (s store) Open(name string) (fs.File, error) { return s.journal.Open(name) }

func (s store) Write(name string, content []byte) error {
	if err := s.life.step("writes its journal"); err != nil {
		return err
	}
	if s.full > 0 {
		return syscall.ENOSPC
	}
	s.journal[name] = &fstest.MapFile{Data: content}
	return nil
}

func (s store) Remove(name string) error {
	err := s.life.step("removes from its journal")
	if err == nil {
		delete(s.journal, name)
	}
	return err
}

// A device has the service addresses.
type device struct{ kernel }

func (device) Check(netip.Prefix) (string, error) { return "", nil }
func (device) Announce(netip.Prefix) error        { return nil }

func (d device) Put(p netip.Prefix) (put bool, err error) {
	if d.addresses[p.Addr()] {
		return false, nil
	}
	if err = d.try("puts the address on"); err == nil {
		d.addresses[p.Addr()] = true
	}
	return err == nil, err
}

func (d device) Remove(a netip.Addr) (err error) {
	if err = d.try("takes the address off"); err == nil {
		delete(d.addresses, a)
	}
	return err
}

func (d device) Silence(name string, addresses []netip.Addr) (err error) {
	if err = d.try("falls silent"); err == nil && d.silent[name] != nil {
		err = errors.New("it is silent already")
	} else if err == nil {
		d.silent[name] = addresses
	}
	return err
}

func (d device) Speak(name string) (err error) {
	if err = d.try("speaks"); err == nil {
		delete(d.silent, name)
	}
	return err
}

// answers reports whether clients of an address could be led here.
func (h *host) answers(a netip.Addr) bool {
	for _, silent := range h.silent {
		if slices.Contains(silent, a) {
			return false
		}
	}
	return h.addresses[a]
}
