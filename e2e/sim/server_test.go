package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/addresses"
	"github.com/pagurus-project/pagurus/coordinator/hooks"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A server is the machine of a coordinator.
type server struct {
	node
	store     *raft.InmemStore // what is synced
	unsynced  func() error     // the write under way
	snapshots []*snapshot      // newest first
	ballast   int              // in writes
	room      int              // on a full disk, likewise
}

// A coordinator is what runs there.
type coordinator struct {
	migratev1.UnimplementedCoordinatorServer
	log       *replog.Log
	scheduler *scheduler.Scheduler
	keeper    *addresses.Keeper
	router    *hooks.Router
	transport *transport
}

func (c *coordinator) Report(ctx context.Context, req *migratev1.ReportRequest) (*migratev1.ReportResponse, error) {
	return c.scheduler.Report(ctx, req)
}

func (c *coordinator) Decision(ctx context.Context, req *migratev1.DecisionRequest) (*migratev1.DecisionResponse, error) {
	return c.scheduler.Decision(ctx, req)
}

func (w *world) addServers(names ...string) {
	conf := raft.DefaultConfig()
	conf.Logger = hclog.NewNullLogger()
	conf.CommitTimeout = 2 * time.Second // most of the work otherwise, and only followers wait for it
	// Who has been away gets a snapshot. raft counts on keeping more entries than a leader can be wrong about a follower by.
	if w.oneIn(3) {
		conf.SnapshotInterval, conf.SnapshotThreshold, conf.MaxAppendEntries, conf.TrailingLogs = time.Second, 3, 4, 8
	}
	// Elections take less time than agents wait for things, or more.
	beat := pick(w, time.Second, 3*time.Second, 3*time.Second, 8*time.Second)
	timing := replog.Timing{Heartbeat: beat, Election: beat, Lease: beat / 2}
	for _, name := range names {
		s := &server{node: node{w: w, name: name}, store: raft.NewInmemStore(), ballast: wholeBallast}
		s.run = func(l *life) error { return s.serve(l, conf, timing, names) }
		s.died = s.settleWrite
		w.servers = append(w.servers, s)
	}
}

// serve puts the parts together as package coordinator does.
func (s *server) serve(l *life, conf *raft.Config, timing replog.Timing, names []string) (err error) {
	ctx, fail := context.WithCancelCause(l.ctx)
	defer fail(nil)
	c, d := &coordinator{transport: newTransport(l)}, disk{s.store, s, l}
	c.log, err = replog.New(replog.Config{
		Name: s.name, Keep: 100, Timing: timing, Full: func(bool) {}, Failed: fail,
		Changed: func(r migrate.Record, outstanding []migrate.Effect) {
			if !l.dead() {
				s.w.judgeRecord(r)
			}
			if c.scheduler != nil {
				c.scheduler.Changed(r, outstanding)
			}
		},
		AddressesChanged: func() {
			if c.keeper != nil {
				c.keeper.Changed()
			}
		},
	}, replog.Parts{Store: d, Ballast: d, Snapshots: d, Transport: c.transport, Raft: conf})
	if err != nil {
		return err
	}
	c.scheduler = scheduler.New(c.log, agents{l}, nil, nil, scheduler.DefaultTiming(), func(string) {}, l.logger)
	c.scheduler.UseArming(func() bool { return s.w.arms })
	c.keeper = addresses.New(c.log, agents{l}, s.w.gossip, l.logger)
	leadRoutes := c.useRouter(l)
	if !c.log.Bootstrapped() {
		var all []replog.Server
		for _, name := range names {
			all = append(all, replog.Server{Name: name, Address: name})
		}
		if err := c.log.Bootstrap(all); err != nil {
			fail(err)
		}
	}
	l.serves = c
	var leading sync.WaitGroup
	leading.Go(func() {
		c.log.Lead(ctx, func(ctx context.Context, term uint64) {
			var both sync.WaitGroup
			both.Go(func() { c.keeper.Lead(ctx) })
			if s.w.routes != nil {
				both.Go(leadRoutes(ctx, term))
			}
			c.scheduler.Lead(ctx, term)
			both.Wait()
		})
	})
	<-ctx.Done()
	err = errors.Join(context.Cause(ctx), c.log.Close())
	leading.Wait()
	return err
}

// leader is a coordinator that takes itself for it; nil: none does.
func (w *world) leader() (*server, *coordinator) {
	for _, i := range w.Perm(len(w.servers)) {
		if s := w.servers[i]; s.life != nil && s.life.serves != nil {
			c := s.life.serves.(*coordinator)
			if _, err := c.scheduler.Leading(); err == nil {
				return s, c
			}
		}
	}
	return nil, nil
}

// gossip is a hint, and says what it likes until the world is calm.
func (w *world) gossip() (all []member.Member) {
	for _, h := range w.hosts {
		m := member.Member{Name: h.name, Role: trust.RoleAgent, Status: member.Alive}
		if h.life == nil || w.budget > 0 && w.oneIn(4) {
			m.Status = member.Dead
		}
		all = append(all, m)
	}
	return all
}

type agents struct{ from *life }

func (a agents) Agent(name string) (migratev1.AgentClient, error) {
	return migratev1.NewAgentClient(channel{from: a.from, to: &a.from.w.host(name).node, service: &migratev1.Agent_ServiceDesc}), nil
}

// A disk is a server's, as one of its lives has it.
type disk struct {
	*raft.InmemStore
	server *server
	life   *life
}

const wholeBallast = 12

func (d disk) write(what string, do func() error) error {
	s := d.server
	if err := d.life.step("writes " + what); err != nil {
		return err
	}
	if s.full > 0 {
		if s.room == 0 {
			return syscall.ENOSPC
		}
		s.room--
	}
	if s.fails > 0 { // which does not say that it is not written
		s.fails--
		if s.w.oneIn(2) {
			_ = do()
		}
		return syscall.EIO
	}
	s.unsynced = do
	if err := d.life.step("syncs"); err != nil {
		return err
	}
	s.unsynced = nil
	return do()
}

// settleWrite keeps what a daemon that dies has not synced, unless the power goes, too.
func (s *server) settleWrite(power bool) {
	if s.unsynced != nil && power && !s.w.oneIn(4) {
		s.w.result.Faults["unsynced write lost"]++
	} else if s.unsynced != nil {
		_ = s.unsynced() // memory does not fail
	}
	s.unsynced = nil
}

func (d disk) StoreLogs(logs []*raft.Log) error {
	return d.write("entries", func() error { return d.InmemStore.StoreLogs(logs) })
}

func (d disk) DeleteRange(from, to uint64) error {
	return d.write("a deletion", func() error { return d.InmemStore.DeleteRange(from, to) })
}

func (d disk) Set(key, value []byte) error {
	return d.write(string(key), func() error { return d.InmemStore.Set(key, value) })
}

func (d disk) SetUint64(key []byte, value uint64) error {
	return d.write(string(key), func() error { return d.InmemStore.SetUint64(key, value) })
}

func (d disk) Drop() bool {
	if d.life.dead() || d.server.ballast == 0 {
		return false
	}
	d.server.ballast--
	d.server.room++
	return true
}

func (d disk) Fill() bool {
	if !d.life.dead() && d.server.full == 0 {
		d.server.ballast, d.server.room = wholeBallast, 0
	}
	return d.server.ballast == wholeBallast
}

// A snapshot counts when it is closed.
type snapshot struct {
	bytes.Buffer
	meta raft.SnapshotMeta
	disk disk
}

func (d disk) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return &snapshot{disk: d, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprint(term, "-", index), Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}}, nil
}

func (s *snapshot) ID() string  { return s.meta.ID }
func (*snapshot) Cancel() error { return nil }

func (s *snapshot) Close() error {
	server := s.disk.server
	if s.meta.Size > 0 { // it is closed twice
		return nil
	}
	if err := s.disk.life.step("writes a snapshot"); err != nil {
		return err
	}
	if server.full > 0 {
		return syscall.ENOSPC
	}
	s.meta.Size = int64(s.Len())
	server.snapshots = slices.Insert(server.snapshots, 0, s)
	slices.SortStableFunc(server.snapshots, func(a, b *snapshot) int { return int(b.meta.Index) - int(a.meta.Index) })
	server.snapshots = server.snapshots[:min(len(server.snapshots), 2)]
	return nil
}

func (d disk) List() (all []*raft.SnapshotMeta, _ error) {
	for _, s := range d.server.snapshots {
		all = append(all, &s.meta)
	}
	return all, nil
}

func (d disk) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	for _, s := range d.server.snapshots {
		if s.meta.ID == id {
			return &s.meta, io.NopCloser(bytes.NewReader(s.Bytes())), nil
		}
	}
	return nil, nil, syscall.ENOENT
}
