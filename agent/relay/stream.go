package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// A stream is one side of one.
type stream struct {
	host   *Host
	record record
	inode  uint64 // of the pipe

	process *os.File // of a life that is here: its pidfd

	pipe  *os.File // the end that is here; nil: not yet
	store *store

	terminal terminalState

	connections chan *link // from the other side, the newest one

	// deciding is held by who stops and starts it; before Host.mu. Each has its own, as who has the pipe's other end can make every
	// call on it wait for as long as he likes (splice_file_to_pipe, fs/splice.c).
	deciding sync.Mutex
	halt     context.CancelFunc // nil: it stands still
	halted   chan struct{}

	// Guarded by Host.mu.
	peer      string             // who is connected
	interrupt context.CancelFunc // of the present connection
}

// open opens an end of a pipe for itself, and has it kept open.
func (s *stream) open(end int) (err error) {
	access := unix.O_WRONLY
	if s.record.sends() {
		access = unix.O_RDONLY
	}
	if isLog(end) || s.record.Terminal && s.record.Away { // a master cannot be opened again
		s.pipe, err = share(end)
	} else {
		s.pipe, err = reopen(end, access)
	}
	if err == nil && s.record.Terminal {
		err = s.noteTerminal(end)
	}
	if err != nil {
		return err
	}
	if s.inode, err = inodeOf(s.pipe); err != nil {
		return err
	}
	k, err := keep(s.host.config.Group, s.pipe, s.store.pipe, s.store.note)
	if err != nil {
		return err
	}
	s.setKeeper(k)
	if err := s.host.write(&s.record); err != nil {
		return errors.Join(err, s.endKeeper())
	}
	return nil
}

func (s *stream) setKeeper(k keeper) {
	s.host.mu.Lock()
	defer s.host.mu.Unlock()
	s.record.Keeper = k
}

func (s *stream) endKeeper() error {
	defer s.setKeeper(keeper{})
	return s.record.Keeper.end()
}

// takeOver gets what an earlier agent had open, or closes what that was about to.
func (s *stream) takeOver() (err error) {
	if s.record.Phase == phaseOver {
		return s.endKeeper()
	}
	if s.pipe, s.store, err = s.record.Keeper.take(); err == nil {
		s.inode, err = inodeOf(s.pipe)
	}
	return err
}

// begin begins with what the copy of the process that has left has. After an error it is to be tried again, as long as
// there is that copy: nobody else has it.
func (s *stream) begin() error {
	if s.record.Keeper.PID == 0 { // else an earlier agent has taken it
		err := s.takeLeft()
		// A terminal that was hung up cannot be opened, nor one that has gone since.
		if errors.Is(err, unix.EIO) || errors.Is(err, unix.ENXIO) || errors.Is(err, errReplaced) || err != nil && errors.Is(s.record.there(), errGone) {
			s.host.config.Logger.Warn("relayed stream lost: the source process or its terminal went away before the relay started", keyStream, s.record.ID, keyMigration, s.record.Migration, keyError, err)
			s.finish()
			return nil
		}
		if err != nil {
			return fmt.Errorf("taking over a stream from migrated process %d: %w", s.record.PID, err)
		}
	}
	s.goOn()
	return nil
}

// takeLeft gets the end that stays here from the copy of the process that has left.
func (s *stream) takeLeft() (err error) {
	process, err := procfs.Process{PID: s.record.PID}.OpenTable()
	if err != nil {
		return err
	}
	defer unix.Close(process)
	if err := s.record.there(); err != nil {
		return err
	}
	end, err := unix.PidfdGetfd(process, s.record.FD, 0)
	if err != nil {
		return err
	}
	defer unix.Close(end)
	if s.record.Life && !isReadEnd(end) {
		return errReplaced
	}
	if s.store, err = newStore(0); err == nil {
		err = s.open(end)
	}
	if err != nil {
		err = errors.Join(err, s.close())
		s.pipe, s.store = nil, nil
	}
	return err
}

// errReplaced says that the user of a stand-in, which runs before its pipe is taken, has put something else there for root to open.
var errReplaced = errors.New("the proxy process has no pipe to read from")

func isReadEnd(fd int) bool {
	_, notPipe := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0) // also of O_PATH
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return notPipe == nil && err == nil && flags&unix.O_ACCMODE == unix.O_RDONLY
}

func (s *stream) setPhase(p phase, undecided string) {
	s.host.mu.Lock()
	defer s.host.mu.Unlock()
	s.record.Phase, s.record.Undecided = p, undecided
}

// note changes the phase, and keeps it.
func (s *stream) note(p phase, undecided string) error {
	before := s.record
	s.setPhase(p, undecided)
	err := s.host.write(&s.record)
	if err != nil {
		s.setPhase(before.Phase, before.Undecided)
	}
	return err
}

// goOn begins, or goes on after it was suspended.
func (s *stream) goOn() {
	if err := s.note(phaseOpen, ""); err != nil { // it would stand still after the next start of an agent, until that is decided once more
		s.host.config.Logger.Error("failed to record a resumed stream in the journal", keyStream, s.record.ID, keyError, err)
		s.setPhase(phaseOpen, "")
	}
	s.start()
}

func (s *stream) start() {
	ctx, cancel := context.WithCancel(s.host.alive)
	s.halt, s.halted = cancel, make(chan struct{})
	s.host.running.Go(func() {
		defer close(s.halted)
		defer cancel()
		s.run(ctx)
	})
}

// stop has it stand still. It may have come to its end by then.
func (s *stream) stop() {
	if s.halt != nil {
		s.halt()
		<-s.halted
		s.halt = nil
	}
}

// close closes what this process has open. The keeper has it still.
func (s *stream) close() error {
	var errs []error
	if s.pipe != nil {
		errs = append(errs, s.pipe.Close())
	}
	if s.store != nil {
		errs = append(errs, s.store.close())
	}
	if s.process != nil {
		errs = append(errs, s.process.Close())
	}
	select {
	case l := <-s.connections:
		_ = l.Close()
	default:
	}
	return errors.Join(errs...)
}

// endHere ends what this side has of the pipe: who has the other end is told so by the kernel. The stream stands still, or
// is the caller.
func (s *stream) endHere() {
	if s.record.Phase == phaseOver {
		return
	}
	err := errors.Join(s.note(phaseOver, ""), s.close(), s.endKeeper()) // the note names the keeper, for the next agent
	s.host.mu.Lock()
	s.pipe, s.store, s.inode, s.process = nil, nil, 0, nil
	s.host.mu.Unlock()
	if err != nil {
		s.host.config.Logger.Warn("failed to close a stream", keyStream, s.record.ID, keyError, err)
	}
}

// finish forgets the stream, too. Who still stands in for the process of a life has nothing to wait for any more.
func (s *stream) finish() {
	if s.record.Terminal && !s.record.Away && !s.record.Input {
		s.releaseTerminal()
	}
	var err error
	if s.record.Life && !s.record.Away && s.record.Phase != phaseLeaving {
		// First of all: an agent that finds him ended, and knows of no reason, has the process end.
		err = errors.Join(s.note(phaseOver, ""), s.endStandIn(unknownEnd))
	}
	s.host.mu.Lock()
	delete(s.host.streams, s.record.name())
	s.host.mu.Unlock()
	err = errors.Join(err, s.close(), s.record.Keeper.end(), s.host.config.Journal.RemoveStream(s.record.name()))
	if err != nil {
		s.host.config.Logger.Warn("failed to close a stream", keyStream, s.record.ID, keyError, err)
	}
}

// errUnknown says that the host where a stream is at home does not know it any more.
var errUnknown = errors.New("the stream was closed on its origin host")

// run goes on with the stream over one connection after the other.
func (s *stream) run(ctx context.Context) {
	logger := s.host.config.Logger.With(keyStream, s.record.ID, keyMigration, s.record.Migration)
	last := time.Now() // when the other side was there
	for try := 0; ; try++ {
		l, err := s.connect(ctx, last)
		if err == nil {
			logger.Debug("relaying", keyHost, l.peer)
			err = s.over(ctx, l)
			last, try = time.Now(), 0
		}
		switch {
		case errors.Is(err, errOver):
			logger.Info("relayed stream finished")
			return
		case ctx.Err() != nil:
			return
		case errors.Is(err, errUnknown):
			logger.Info("relayed stream closed by its origin host")
			s.finish()
			return
		case time.Since(last) > s.host.config.Patience:
			logger.Warn("relayed stream timed out", keyError, err)
			s.finish()
			return
		case try == 0:
			logger.Info("relayed stream interrupted", keyError, err)
		}
		if s.record.Away {
			select {
			case <-time.After(s.host.config.Pause(try)):
			case <-ctx.Done():
				return
			}
		}
	}
}

// over relays over a connection until another one takes its place.
func (s *stream) over(ctx context.Context, l *link) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.host.mu.Lock()
	s.peer, s.interrupt = l.peer, cancel
	s.host.mu.Unlock()
	defer func() {
		s.host.mu.Lock()
		defer s.host.mu.Unlock()
		s.peer, s.interrupt = "", nil
	}()
	if len(s.connections) > 0 {
		cancel()
	}
	return s.session(ctx, l)
}

// meet hands a connection of the other side over, and reports whether the stream is still there. A connection that was
// there before is worth nothing any more.
func (s *stream) meet(l *link) bool {
	s.host.mu.Lock()
	defer s.host.mu.Unlock()
	if s.host.streams[s.record.name()] != s {
		return false
	}
	select {
	case old := <-s.connections:
		_ = old.Close()
	default:
	}
	s.connections <- l // it has room, and nobody else puts something in
	if s.interrupt != nil {
		s.interrupt()
	}
	return true
}

// connect finds the other side.
func (s *stream) connect(ctx context.Context, last time.Time) (*link, error) {
	if s.record.Away {
		return s.dial(ctx)
	}
	giveUp := time.NewTimer(time.Until(last.Add(s.host.config.Patience)))
	defer giveUp.Stop()
	select {
	case l := <-s.connections:
		if err := wire.WriteReply(l, wire.Reply{Kind: wire.Welcome}); err != nil {
			return nil, errors.Join(err, l.Close())
		}
		return l, nil
	case <-giveUp.C:
		return nil, errors.New("timed out waiting for the process's host")
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *stream) dial(ctx context.Context) (*link, error) {
	ctx, cancel := context.WithTimeout(ctx, s.host.config.Patience)
	defer cancel()
	conn, err := s.host.dial(ctx, &s.record.Relay)
	if err != nil {
		return nil, err
	}
	return &link{Conn: conn, peer: s.record.Host}, nil
}

// dial connects to where a stream is at home.
func (h *Host) dial(ctx context.Context, r *image.Relay) (net.Conn, error) {
	conn, err := h.config.Dial(ctx, r.Host, r.Address)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	err = wire.WriteHello(conn, wire.Hello{Stream: r.ID, Token: r.Token})
	var reply wire.Reply
	if err == nil {
		reply, err = wire.ReadReply(conn)
	}
	if err == nil && reply.Kind != wire.Welcome {
		err = errUnknown
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// Reach finds out whether streams that are at home on a host could come here.
func (h *Host) Reach(ctx context.Context, home image.Relay) error {
	home.ID, home.Token = "nothing", []byte("nothing")
	conn, err := h.dial(ctx, &home)
	if err == nil { // there is one
		return conn.Close()
	}
	if errors.Is(err, errUnknown) {
		return nil
	}
	return err
}
