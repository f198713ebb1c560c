package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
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
	if m.recovered || m.conn != nil || m.over {
		return errors.New("the migration has already run")
	}
	m.conn = conn
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	heard, err := m.greet(ctx, fail)
	if err != nil {
		return err
	}
	err = m.run(ctx, heard, events)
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
		m.signalled = make(chan bool, 1)
		m.host.background.Go(func() { m.followDestination(conn) })
	}
	return err
}

// greet waits to be welcome, measures the round trip
// and begins to listen.
func (m *Migration) greet(ctx context.Context, fail context.CancelCauseFunc) (*replies, error) {
	start := time.Now()
	if err := m.conn.SetDeadline(start.Add(greetingTimeout)); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = m.conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	reply, err := wire.ReadReply(m.conn)
	switch {
	case err != nil:
		return nil, fmt.Errorf("waiting for the destination's handshake: %w", err)
	case reply.Kind == wire.Failed:
		return nil, &RefusedError{reply.Reason}
	case reply.Kind != wire.Welcome:
		return nil, fmt.Errorf("unexpected reply %q from the destination, expected %q", reply.Kind, wire.Welcome)
	}
	m.trip, m.otherKernel = time.Since(start), reply.OtherKernel
	m.storage.offer = reply.Storage
	if !stop() {
		return nil, context.Cause(ctx)
	}
	if err := m.conn.SetDeadline(time.Time{}); err != nil {
		return nil, err
	}
	return listen(ctx, m.conn, fail), nil
}

func (m *Migration) run(ctx context.Context, heard *replies, events Events) error {
	codec, err := pageserver.ParseCodec(string(m.config.Options.Compress))
	if err != nil {
		return err
	}
	m.sender = pageserver.NewSender(m.conn, m.memory, pageserver.SenderOptions{Codec: codec, LimitBytes: m.config.Options.BandwidthBytes})
	start := time.Now()
	if err := m.enclose(ctx); err != nil {
		return err
	}
	if err := m.checkAgain(ctx); err != nil {
		return err
	}
	if err := m.prepareHold(); err != nil {
		return err
	}
	if err := m.startStorage(ctx, heard); err != nil {
		return err
	}
	n, err := m.awaitFreeze(ctx, heard, events)
	if err != nil {
		return err
	}
	for try := 1; ; try++ {
		if err := m.prepareStaying(); err != nil {
			return err
		}
		if err := m.flush(ctx, flushPatience); err != nil { // what is left when it is time to freeze is little
			return errors.Join(m.checkTree(), err)
		}
		const passes = 3 // there may be such connections all the time
		for long, pass := true, 0; long && pass < passes; pass++ {
			if n, err = m.precopy(ctx, heard, events, n); err != nil {
				return err
			}
			if long, err = m.awaitClosed(ctx); err != nil {
				return err
			}
		}
		if err := cmp.Or(m.dump.CheckPosixMemory(m.pids(), m.group.Was), m.blocked()); err != nil {
			return err
		}
		m.spent(migrate.PhasePrecopy, time.Since(start))
		m.last = try == tries
		m.dump.Last = m.last
		err = m.freeze(ctx, heard, events, n)
		if !errors.Is(err, resource.ErrTryAgain) || try == tries {
			break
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
	for _, p := range m.processes { // one that was killed meanwhile must not live on there
		if err := p.check(); err != nil {
			return err
		}
	}
	members, err := m.group.Processes()
	if err == nil {
		err = m.checkMembers(members) // nor one run on here, should we die
	}
	if err != nil {
		return err
	}
	if err := events.Promise(m.Measured()); err != nil {
		return fmt.Errorf("promising the process to the destination: %w", err)
	}
	m.promised = true
	return nil
}

// awaitFreeze makes rounds until it is time to freeze and waits for leave, if somebody has to give that. It returns the number of the next round.
func (m *Migration) awaitFreeze(ctx context.Context, heard *replies, events Events) (uint32, error) {
	if m.config.AwaitFreeze == nil {
		return 0, nil
	}
	if err := m.flush(ctx, flushPatience); err != nil {
		return 0, errors.Join(m.checkTree(), err)
	}
	n, err := m.precopy(ctx, heard, events, 0)
	if err != nil {
		return n, err
	}
	m.gauges.mu.Lock()
	estimate, _ := m.gauges.pace.estimate(time.Now())
	m.gauges.pace.pause()
	m.gauges.mu.Unlock()
	return n, m.config.AwaitFreeze(ctx, estimate)
}

// precopy makes rounds, the first of them numbered n, until it is time to
// freeze, and returns the number of the next one.
func (m *Migration) precopy(ctx context.Context, heard *replies, events Events, n uint32) (uint32, error) {
	stopTelling := m.tellProgress(events)
	defer stopTelling()
	m.mayAsk(ctx, heard)
	for {
		if err := m.round(ctx, heard, n); err != nil {
			return n, err
		}
		n++
		m.gauges.mu.Lock()
		now := time.Now()
		verdict, why := m.gauges.pace.next(now)
		left, _ := m.gauges.pace.estimate(now)
		m.gauges.mu.Unlock()
		if verdict != verdictRound {
			if err := m.follow(); err != nil {
				return n, err
			}
			another, err := m.carryYoung()
			if err == nil && !another {
				another, err = m.sendEarly(ctx, heard, n-1)
			}
			if err != nil {
				return n, err
			}
			if another {
				continue
			}
		}
		switch {
		case verdict == verdictFreeze:
			return n, nil
		case verdict == verdictFutile && m.config.Options.Strict:
			return n, fmt.Errorf("%w: %s; the estimated downtime is %v, and the limit is %v; raise --max-downtime or omit --strict", ErrDowntime, why, left.Round(time.Millisecond), m.config.Options.MaxDowntime)
		case verdict == verdictFutile:
			return n, nil
		}
	}
}

// carryYoung reports whether there is to be another round for the processes that the destination does not know yet: for those
// that were there from the beginning, or if the others have much memory.
func (m *Migration) carryYoung() (bool, error) {
	var young uint64
	for _, p := range m.processes {
		if !p.young() {
			continue
		}
		if p.early && !p.hasEnded() {
			return true, nil
		}
		status, err := procfs.Process{PID: p.pid}.Status()
		if err != nil && !gone(err) {
			return false, err
		}
		own := status.AnonBytes + status.SwapBytes
		if p.forked && m.carry(own) { // which takes longer to find out
			rollup, err := procfs.Process{PID: p.pid}.Rollup()
			if err != nil && !gone(err) {
				return false, err
			}
			own = rollup.Own + (own-min(own, rollup.Own))/comparing
		}
		young += own
	}
	return m.carry(young), nil
}

// comparing memory with the parent's takes this part of the time that sending it does, in the freeze, too.
const comparing = 50

func (m *Migration) carry(bytes uint64) bool {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	return m.gauges.pace.carry(bytes)
}

// sendEarly sends connections that are likely to be the same at the freeze, once, after round n. If there are
// any, to make them takes a moment in which the process writes.
func (m *Migration) sendEarly(ctx context.Context, heard *replies, n uint32) (some bool, err error) {
	if m.early {
		return false, nil
	}
	m.early = true
	if !m.dump.MayHaveEarly(m.pids()) {
		return false, nil
	}
	var early *image.Early
	err = m.standing(ctx, func() (err error) {
		early, err = m.dump.LookEarly(m.pids())
		return err
	})
	if errors.Is(err, resource.ErrTryAgain) { // then they are read in the freeze
		return false, nil
	}
	if err != nil || len(early.Connections) == 0 {
		return false, errors.Join(err, m.checkTree())
	}
	payload, err := early.Encode()
	if err != nil {
		return false, fmt.Errorf("encoding connections: %w", err)
	}
	if err := m.sender.Message(ctx, wire.KindEarly, payload); err != nil {
		return false, err
	}
	return true, m.awaitPlaced(ctx, heard, n)
}

// round carries what has changed while the process runs.
func (m *Migration) round(ctx context.Context, heard *replies, n uint32) error {
	if err := m.beforeRound(ctx); err != nil {
		return err
	}
	if slices.ContainsFunc(m.processes, func(p *process) bool { return p.untracked() && !p.hasEnded() }) {
		if err := m.track(ctx); err != nil {
			return errors.Join(m.checkTree(), err)
		}
	}
	s, err := m.surveyRunning(ctx, n)
	if err != nil {
		return err
	}
	if err := m.blocked(); err != nil {
		return err
	}
	start := time.Now()
	stats, err := m.send(ctx, s, n, false)
	if err != nil {
		return err
	}
	if err := m.awaitPlaced(ctx, heard, n); err != nil {
		return err
	}
	took := time.Since(start)
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.pace.sent(stats.Bytes, max(took-m.trip, 0))
	m.noteRoundLocked(stats, took, false)
	return nil
}

// awaitPlaced waits until all that was sent up to now, in round n at last, is in its place.
func (m *Migration) awaitPlaced(ctx context.Context, heard *replies, n uint32) error {
	if err := m.sender.Message(ctx, wire.KindBarrier, wire.EncodeBarrier(n)); err != nil {
		return err
	}
	_, err := heard.await(ctx, wire.Placed, n)
	return err
}

// surveyRunning looks at the running tree. A tracker that cannot look at a
// moving target has it stopped for that.
func (m *Migration) surveyRunning(ctx context.Context, n uint32) (*survey, error) {
	m.lives = m.countLives()
	layout, err := m.look(ctx, n)
	if err != nil {
		return nil, err
	}
	for i := range layout.Processes {
		state := &layout.Processes[i]
		// Shared memory with nothing behind it was unmapped while it was looked at.
		state.Mappings = slices.DeleteFunc(state.Mappings, func(mapping image.Mapping) bool {
			return mapping.Shared && mapping.Backing == image.BackingAnonymous
		})
	}
	at := time.Now()
	collect := func() error { return m.collect(ctx, layout, false) }
	written := func() error { return errors.Join(m.dump.AwaitRequests(ctx, m.pids()), m.blocked()) }
	if m.processes[0].tracker.NeedsStop() {
		err = m.standing(ctx, func() error { return errors.Join(written(), collect()) })
	} else if err = collect(); err == nil && resource.ReadsDirectly(m.pids()) {
		// What devices were told to write before the look is there when all have stood still for a moment: what they are told after
		// it counts as written.
		err = m.standing(ctx, written)
	}
	var s *survey
	if err == nil {
		s, err = m.survey(ctx, layout, at, false)
	}
	if err != nil {
		return nil, errors.Join(m.checkTree(), err)
	}
	if slices.ContainsFunc(m.processes, (*process).young) {
		m.unseen++ // what it writes to shared memory, and unmaps before it is tracked
	}
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.pace.looking(s.at, s.pages*image.PageSize)
	return s, nil
}

// look reads the layout of the tree as it is. Who ends just now, or executes a program, is left out.
func (m *Migration) look(ctx context.Context, n uint32) (*image.Layout, error) {
	if err := m.follow(); err != nil {
		return nil, err
	}
	var tracked, young []int
	for _, p := range m.processes {
		if p.untracked() || p.shares.Memory() && slices.Contains(young, p.parent) { // who needs no tracker comes with his parent
			young = append(young, p.pid)
		} else {
			tracked = append(tracked, p.pid)
		}
	}
	layout, err := m.dump.Layout(ctx, int(n), tracked, young)
	if err != nil {
		return nil, errors.Join(m.checkTree(), err)
	}
	if err := m.checkTree(); err != nil {
		return nil, err
	}
	members, err := m.group.Processes()
	if err != nil {
		return nil, err
	}
	// The shell of who came before the leader of his session would keep that one's id taken.
	tooEarly := func(p *process) bool {
		return p.below && p.layout == nil && p.stopped == nil && p.session != p.pid && slices.Contains(members, p.session) &&
			!slices.ContainsFunc(layout.Processes, func(s image.ProcessState) bool { return s.PID == p.session })
	}
	left := func(p *process) bool {
		state := stateOf(layout, p)
		return tooEarly(p) || slices.Contains(tracked, p.pid) && (state == nil || state.PPID != p.parent || state.Shares != p.shares)
	}
	if slices.ContainsFunc(m.processes, left) {
		m.drop(left)
		layout.Processes = slices.DeleteFunc(layout.Processes, func(s image.ProcessState) bool { return !slices.Contains(m.pids(), s.PID) })
		err = m.replan()
	}
	for _, p := range m.processes {
		if state := stateOf(layout, p); state != nil && m.waits(p) {
			state.Postpone()
		}
	}
	return layout, err
}

// send carries a survey's layout and pages.
func (m *Migration) send(ctx context.Context, s *survey, n uint32, last bool) (pageserver.RoundStats, error) {
	stream := m.numberRound()
	m.gauges.mu.Lock()
	m.gauges.round, m.gauges.stream, m.gauges.pages = n, stream, s.pages
	m.gauges.mu.Unlock()
	layout, err := s.layout.Renumbered(m.dump.Own()).Encode()
	if err != nil {
		return pageserver.RoundStats{}, fmt.Errorf("encoding the layout: %w", err)
	}
	if err := m.sender.Message(ctx, wire.KindLayout, layout); err != nil {
		return pageserver.RoundStats{}, err
	}
	stats, err := m.sender.Round(ctx, pageserver.RoundSpec{
		N: stream, Runs: slices.Values(s.runs), Drops: slices.Values(s.drops), Urgent: last,
	})
	stats.N = n
	return stats, err
}

// numberRound numbers the rounds of the page stream, of which one of ours may take several.
func (m *Migration) numberRound() uint32 {
	m.streamed++
	return m.streamed - 1
}

func (m *Migration) noteRoundLocked(stats pageserver.RoundStats, took time.Duration, frozen bool) {
	total := m.sender.Progress().Total
	c := &m.gauges.measured
	c.Bytes, c.WireBytes = total.Bytes, total.WireBytes
	c.Rounds = append(c.Rounds, migrate.Round{
		N: int(stats.N), Pages: stats.Pages + m.ahead.Pages, Bytes: stats.Bytes + m.ahead.Bytes, WireBytes: stats.WireBytes + m.ahead.WireBytes,
		MS: milliseconds(took), Frozen: frozen,
	})
	m.ahead = pageserver.Counters{}
}

// tellProgress tells events of progress until the returned function is called.
func (m *Migration) tellProgress(events Events) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		ticker := time.NewTicker(progressEvery)
		defer ticker.Stop()
		last, at := m.sender.Progress().Total.Bytes, time.Now()
		for {
			select {
			case <-ctx.Done():
				return
			case now := <-ticker.C:
				p := m.storage.addProgress(m.progress(now))
				p.RateBytes = float64(p.Bytes-last) / now.Sub(at).Seconds()
				last, at = p.Bytes, now
				events.Progress(p)
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

func (m *Migration) progress(now time.Time) migrate.Progress {
	sent := m.sender.Progress()
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	left, _ := m.gauges.pace.estimate(now)
	inRound := sent.Round.Pages
	if sent.N != m.gauges.stream { // the sender has not begun with it
		inRound = 0
	}
	return migrate.Progress{
		Round: int(m.gauges.round), RoundPages: m.gauges.pages, RoundSent: inRound,
		Bytes: sent.Total.Bytes, WireBytes: sent.Total.WireBytes,
		DirtyRateBytes: m.gauges.pace.dirtyRate(), EstimateMS: milliseconds(left),
	}
}
