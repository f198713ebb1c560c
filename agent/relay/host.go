package relay

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// Config is what the streams of a host need.
type Config struct {
	Host    string // this one
	Address string // where other agents reach its agent
	// Dial connects to the agent of a host, and makes sure that it is that.
	Dial    func(ctx context.Context, host, address string) (net.Conn, error)
	Journal Journal
	// Group is the directory of a control group in which nobody else is, and that outlives the agent; empty: the caller's.
	Group string
	// Patience is how long a stream whose other side cannot be reached is kept.
	Patience time.Duration
	Pause    func(n int) time.Duration // before the n-th repetition of a dial, counted from 0
	Logger   *slog.Logger
}

// A Host has one side of each stream that begins or ends on it.
type Host struct {
	config  Config
	alive   context.Context
	die     context.CancelFunc
	running sync.WaitGroup

	entering sync.Mutex // held from the look whether a name is free until it is taken; before mu

	mu      sync.Mutex // held by nobody who waits; guards what records say, too
	streams map[string]*stream
}

// Open goes on with what an earlier agent has left.
func Open(c Config) (*Host, error) {
	h := &Host{config: c, streams: make(map[string]*stream)}
	h.alive, h.die = context.WithCancel(context.Background())
	found, err := c.Journal.Streams()
	if err != nil {
		return nil, err
	}
	for name, text := range found {
		s := h.newStream(record{})
		if err := json.Unmarshal(text, &s.record); err != nil || s.record.name() != name {
			return nil, fmt.Errorf("reading the journal: stream %s: %w", name, errors.Join(err, s.record.validate()))
		}
		if s.record.Phase == phaseOver && !s.record.Away { // an earlier agent has died while it forgot it
			s.finish()
			continue
		}
		if s.record.Keeper.PID != 0 {
			if err := s.takeOver(); err != nil {
				c.Logger.Error("relayed stream lost: its helper process was killed", keyStream, name, keyError, err)
				s.finish()
				continue
			}
		}
		h.streams[name] = s
	}
	h.endStrays()
	for _, s := range maps.Clone(h.streams) { // one that was started may come to its end meanwhile
		if !s.record.undecided() {
			s.start()
		}
	}
	return h, nil
}

// Keys of log records.
const (
	keyStream    = "stream"
	keyMigration = "migration"
	keyHost      = "host"
	keyError     = "error"
)

// endStrays ends keepers that no record knows: their agent died before it wrote one.
func (h *Host) endStrays() {
	if h.config.Group == "" {
		return
	}
	pids, err := freezer.At(h.config.Group).Processes()
	for _, pid := range pids {
		if !h.Holds(pid) {
			err = errors.Join(err, unix.Kill(pid, unix.SIGKILL))
		}
	}
	if err != nil {
		h.config.Logger.Warn("failed to terminate leftover relay helper processes", keyError, err)
	}
}

// Close ends nothing: the next agent goes on.
func (h *Host) Close() error {
	h.die()
	h.running.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	var errs []error
	for _, s := range h.streams {
		errs = append(errs, s.close())
	}
	clear(h.streams)
	return errors.Join(errs...)
}

// Holds reports a process that only keeps streams open.
func (h *Host) Holds(pid int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.streams {
		if s.record.Keeper.PID == pid {
			return true
		}
	}
	return false
}

// Here is how a stream that is at home on this host is found by others.
func (h *Host) Here() image.Relay { return image.Relay{Host: h.config.Host, Address: h.config.Address} }

// To is the stream that has the other end of a pipe, to another host; nil: none.
func (h *Host) To(pipe uint64) *image.Relay {
	s := h.to(pipe)
	if s == nil {
		return nil
	}
	return &image.Relay{Host: s.record.Host, Address: s.record.Address, Input: s.record.Input}
}

func (h *Host) to(pipe uint64) *stream {
	return h.find(func(s *stream) bool { return s.record.Away && !s.record.Life && !s.record.Terminal && s.inode == pipe })
}

func (h *Host) find(which func(*stream) bool) *stream {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.streams {
		if which(s) {
			return s
		}
	}
	return nil
}

// claim calls f with a stream that was found, if it is still such a one when nobody else stops or starts it.
func (h *Host) claim(s *stream, which func(*stream) bool, f func()) {
	if s == nil {
		return
	}
	s.deciding.Lock()
	defer s.deciding.Unlock()
	if h.find(func(still *stream) bool { return still == s && which(s) }) != nil {
		f()
	}
}

// Leave notes that a descriptor of a process leads to an end of a pipe that stays here, should the process leave with a
// migration. The process stands still until that is decided.
func (h *Host) Leave(migration string, pid, fd int, input bool) (*image.Relay, error) {
	return h.leave(migration, record{PID: pid, FD: fd, Relay: image.Relay{Input: input}})
}

func (h *Host) leave(migration string, r record) (*image.Relay, error) {
	stat, err := procfs.Process{PID: r.PID}.Stat()
	if err != nil {
		return nil, err
	}
	here := h.Here()
	r.Host, r.Address, r.ID, r.Token, r.Migration = here.Host, here.Address, rand.Text(), []byte(rand.Text()), migration
	r.Phase, r.Undecided, r.Start = phaseLeaving, migration, stat.StartTime
	s := h.newStream(r)
	if err := h.write(&s.record); err != nil {
		return nil, err
	}
	h.add(s)
	return &r.Relay, nil
}

func (h *Host) add(s *stream) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.streams[s.record.name()] = s
}

// Suspend has a stream to a process stand still that may leave this host with a migration, and tells how to go on with
// it. nil: the pipe is that of none.
func (h *Host) Suspend(migration string, pipe uint64) (*image.Relay, error) {
	return h.suspend(migration, func(s *stream) bool { return s.record.Away && !s.record.Life && !s.record.Terminal && s.inode == pipe })
}

func (h *Host) suspend(migration string, which func(*stream) bool) (relay *image.Relay, err error) {
	s := h.find(which)
	h.claim(s, which, func() { relay, err = s.suspend(migration, which) })
	return relay, err
}

func (s *stream) suspend(migration string, which func(*stream) bool) (*image.Relay, error) {
	h := s.host
	s.stop()
	if h.find(which) == nil { // it has just ended
		if h.find(func(left *stream) bool { return left == s }) != nil {
			s.start() // which the other side has to hear yet
		}
		return nil, nil
	}
	if err := s.note(phaseSuspended, migration); err != nil {
		s.start()
		return nil, err
	}
	relay := s.record.Relay
	var err error
	if s.record.sends() {
		if relay.Place, err = s.store.place(); err == nil {
			relay.Unsent, err = s.store.content()
		}
	} else if err = s.store.clear(); err == nil {
		relay.Place = s.store.end
	}
	return &relay, err
}

// Enter prepares the side of a stream to a process that may come here with a migration. end is that of its pipe which the
// process does not have; the caller closes it.
func (h *Host) Enter(migration string, relay image.Relay, end int) error {
	return h.enter(record{Relay: relay, Undecided: migration}, func(s *stream) error { return s.open(end) })
}

func (h *Host) enter(r record, open func(*stream) error) (err error) {
	relay := r.Relay
	r.Away, r.Phase, r.Place, r.Unsent = true, phaseEntering, 0, nil
	if err := r.validate(); err != nil {
		return err
	}
	h.entering.Lock()
	defer h.entering.Unlock()
	if h.find(func(s *stream) bool { return s.record.name() == r.name() }) != nil {
		return fmt.Errorf("stream %s already exists on this host", r.ID)
	}
	s := h.newStream(r)
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()
	if s.store, err = newStore(relay.Place); err != nil {
		return err
	}
	if len(relay.Unsent) > 0 {
		if n, err := s.store.put(relay.Unsent); err != nil || n != len(relay.Unsent) {
			return fmt.Errorf("buffered only %d of %d in-flight bytes: %w", n, len(relay.Unsent), err)
		}
	}
	if err := open(s); err != nil {
		return err
	}
	h.add(s)
	return nil
}

// Commit carries out what a migration was to change. It may be repeated, and has to be after an error: before that the copy
// of a process that has left must not be ended.
func (h *Host) Commit(migration string) error {
	return h.decide(migration, func(s *stream) error {
		switch s.record.Phase {
		case phaseLeaving:
			if !s.record.Life { // nobody stands in for the process yet
				return s.begin()
			}
		case phaseEntering:
			s.goOn()
		case phaseSuspended:
			s.finish()
		}
		return nil
	})
}

// Abort undoes what was prepared for a migration. It may be repeated.
func (h *Host) Abort(migration string) {
	_ = h.decide(migration, func(s *stream) error { // has nothing to tell
		if s.record.Phase == phaseSuspended {
			s.goOn()
		} else {
			s.finish()
		}
		return nil
	})
}

func (h *Host) decide(migration string, f func(*stream) error) error {
	prepared := func(s *stream) bool { return s.record.undecided() && s.record.Undecided == migration }
	var all []*stream
	h.mu.Lock()
	for _, s := range h.streams {
		if prepared(s) {
			all = append(all, s)
		}
	}
	h.mu.Unlock()
	var errs []error
	for _, s := range all {
		h.claim(s, prepared, func() { errs = append(errs, f(s)) })
	}
	return errors.Join(errs...)
}

// Undecided are the migrations that have prepared something.
func (h *Host) Undecided() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []string
	for _, s := range h.streams {
		if s.record.undecided() {
			all = append(all, s.record.Undecided)
		}
	}
	return all
}

// Accept takes a connection of a host that has the other side of a stream.
func (h *Host) Accept(conn net.Conn, hello wire.Hello, peer string) {
	h.mu.Lock()
	s := h.streams[(&record{Relay: image.Relay{ID: hello.Stream}}).name()]
	h.mu.Unlock()
	if s != nil && subtle.ConstantTimeCompare(s.record.Token, hello.Token) == 1 && s.meet(&link{Conn: conn, peer: peer}) {
		return
	}
	if h.alive.Err() == nil { // else the next agent may know it
		_ = wire.WriteReply(conn, wire.Reply{Kind: wire.Ended}) // who does not hear it asks again
	}
	_ = conn.Close()
}

// A Relayed stream is one whose process has left this host.
type Relayed struct {
	Migration string
	To        string // the host that goes on with it; empty: none does at present
}

// List tells of them.
func (h *Host) List() []Relayed {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []Relayed
	for _, s := range h.streams {
		if !s.record.Away && s.record.Phase != phaseLeaving {
			all = append(all, Relayed{s.record.Migration, s.peer})
		}
	}
	return all
}

// newStream makes one that stands still.
func (h *Host) newStream(r record) *stream {
	return &stream{host: h, record: r, connections: make(chan *link, 1)}
}

// inodeOf is the number by which a pipe is known.
func inodeOf(pipe *os.File) (inode uint64, err error) {
	err = control(pipe, func(fd int) error {
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		inode = st.Ino
		return err
	})
	return inode, err
}
