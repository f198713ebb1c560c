package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// ErrDowntime says that a strict migration was given up, before the freeze or in it.
var ErrDowntime = errors.New("cannot meet the downtime limit")

const (
	// greetingTimeout is how long the destination may take to welcome us.
	greetingTimeout = 10 * time.Second
	// progressEvery is how often Events hears of progress.
	progressEvery = 250 * time.Millisecond
	// flushPatience is for all that the tree has written to shared files before its rounds.
	flushPatience = 2 * time.Minute
	// tries is how often the freeze is tried when what stands in its way is
	// said to pass.
	tries = 4
)

// Run moves the process as far as the source can: when it returns without an
// error, the process is frozen, the destination prepared and, unless the
// migration is a rehearsal, the promise given. After an error Resume must be
// called. The connection is the page connection to the destination; Run reads
// all of its other direction.
func (m *Migration) Run(ctx context.Context, conn net.Conn, events Events) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.recovered || m.stream.conn != nil || m.phase == phaseOver {
		return errors.New("the migration has already run")
	}
	base := m.takePreflight()
	m.stream.conn, m.network.Destination = conn, conn.RemoteAddr()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	heard, err := m.greet(ctx, fail)
	if err != nil {
		return err
	}
	err = m.run(ctx, heard, events, base)
	if _, broken := errors.AsType[*net.OpError](err); broken {
		heard.last() // it may have said why before
		if refused, ok := errors.AsType[*RefusedError](context.Cause(ctx)); ok {
			err = refused
		}
	}
	if err != nil && ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = context.Cause(ctx) // rather than what came of it
	}
	fail(nil)
	heard.stop()
	if err == nil && m.promised && !m.plan.Checkpoint {
		m.signals.signalled = make(chan bool, 1)
		m.host.background.Go(func() { m.followDestination(conn) })
	}
	return err
}

// greet waits to be welcome, measures the round trip
// and begins to listen.
func (m *Migration) greet(ctx context.Context, fail context.CancelCauseFunc) (*replies, error) {
	start := time.Now()
	if err := m.stream.conn.SetDeadline(start.Add(greetingTimeout)); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = m.stream.conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	reply, err := wire.ReadReply(m.stream.conn)
	switch {
	case err != nil:
		return nil, fmt.Errorf("waiting for the destination's handshake: %w", err)
	case reply.Kind == wire.Failed:
		return nil, &RefusedError{reply.Reason}
	case reply.Kind != wire.Welcome:
		return nil, fmt.Errorf("unexpected reply %q from the destination, expected %q", reply.Kind, wire.Welcome)
	}
	m.stream.trip, m.tree.otherKernel = time.Since(start), reply.OtherKernel
	m.storage.offer, m.dump.Rekeys = reply.Storage, reply.Rekeys
	if !stop() {
		return nil, context.Cause(ctx)
	}
	if err := m.stream.conn.SetDeadline(time.Time{}); err != nil {
		return nil, err
	}
	return listen(ctx, m.stream.conn, fail), nil
}

func (m *Migration) run(ctx context.Context, heard *replies, events Events, base []byte) error {
	codec, err := pageserver.ParseCodec(string(m.config.Options.Compress))
	if err != nil {
		return err
	}
	m.stream.codec = codec
	m.stream.sender = pageserver.NewSender(m.stream.conn, m.memory, pageserver.SenderOptions{Codec: codec, LimitBytes: m.config.Options.BandwidthBytes, Deltas: m.startConverging()})
	defer m.tree.throttle.lift()
	start := time.Now()
	if err := m.tree.enclose(ctx); err != nil {
		return err
	}
	m.watchSuspects()
	if err := m.checkAgain(ctx); err != nil {
		return err
	}
	if err := m.network.PrepareHold(); err != nil {
		return err
	}
	if err := m.startStorage(ctx, heard); err != nil {
		return err
	}
	if err := cmp.Or(m.negotiate(ctx, heard), m.awaitServer(ctx)); err != nil {
		return err
	}
	if err := m.stream.sendBase(ctx, base); err != nil {
		return err
	}
	n, err := m.awaitFreeze(ctx, heard, events)
	if err != nil {
		return err
	}
	for try := 1; ; try++ {
		if err := m.network.PrepareStaying(); err != nil {
			return err
		}
		if err := m.flush(ctx, flushPatience); err != nil { // what is left when it is time to freeze is little
			return errors.Join(m.checkTree(), err)
		}
		m.dump.NoteLinks(m.pids())
		const passes = 3 // there may be such connections all the time
		for long, pass := true, 0; long && pass < passes; pass++ {
			if n, err = m.precopy(ctx, heard, events, n); err != nil {
				return err
			}
			if long, err = m.network.AwaitClosed(ctx); err != nil {
				return err
			}
		}
		if err := cmp.Or(file.CheckPosixMemory(m.dump, m.pids(), m.tree.group.Was), m.blocked()); err != nil {
			return err
		}
		m.spent(migrate.PhasePrecopy, time.Since(start))
		f := &freeze{Migration: m, heard: heard, events: events, try: try, round: n}
		err = f.run(ctx)
		if !errors.Is(err, kind.ErrTryAgain) || try >= tries && !errors.Is(err, errTryLonger) {
			break
		}
		if err := m.meet(ctx, Meeting{try, StageRetry}); err != nil {
			return err
		}
		err = m.unfreeze(ctx)
		events.Unfrozen()
		if err != nil {
			return err
		}
		start = time.Now()
	}
	if err != nil {
		return err
	}
	if m.config.Options.Rehearse {
		return nil
	}
	// A process that was killed meanwhile must not live on at the destination.
	if err := kind.InParallel(len(m.processes), func(i int) error { return m.processes[i].Check() }); err != nil {
		return err
	}
	members, err := m.tree.group.Leaders()
	if err == nil {
		err = m.tree.checkMembers(members) // nor one run on here, should we die
	}
	if err != nil {
		return err
	}
	if frozen, err := m.tree.group.AllFrozen(); err != nil || !frozen {
		return cmp.Or(err, errors.New("another program thawed the process during the switch-over"))
	}
	if err := events.Promise(m.Measured()); err != nil {
		return fmt.Errorf("promising the process to the destination: %w", err)
	}
	m.promised = true
	m.seizeLater()
	return nil
}

// checkAgain looks for what preflight has looked for and what the process has done
// since: what it started before it was enclosed, and what that holds of its.
func (m *Migration) checkAgain(ctx context.Context) error {
	if err := lifecycle.NoteHolders(m.dump, m.pids(), m.tree.group.Was); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := task.NoteIDs(ctx, m.dump, m.pids()); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := netsock.CheckAddressesAlong(m.dump, m.config.Addresses, m.pids()); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.checkTree(); err != nil {
		return err
	}
	return m.blocked()
}
