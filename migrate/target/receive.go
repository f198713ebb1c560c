package target

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"runtime/trace"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Receive takes a process in:
//
//  1. layouts and rounds, each put in its place while the source runs;
//  2. the state: everything else is built, the shell frozen and let go of;
//  3. prepared is called, and the source told.
//
// After an error Release must be called. What the source sends after
// COMMIT is taken in the background, until the connection ends.
func (s *Shell) Receive(ctx context.Context, conn net.Conn, prepared func() error) error {
	s.conn = conn
	receiver := pageserver.NewReceiver(conn, pageSink{s}, pageserver.ReceiverOptions{})
	err := s.receive(ctx, receiver, prepared)
	s.files.storage.removeProbes()
	if err != nil {
		// The source is told why, if it still listens.
		_ = conn.SetWriteDeadline(time.Now().Add(2 * time.Second))
		_ = wire.WriteReply(conn, wire.Reply{Kind: wire.Failed, Reason: err.Error()})
		return err
	}
	receiver.Seal() // pages are written as root, by PID, and the process may become anybody's
	s.signals.Go(func() { s.takeLate(receiver) })
	return nil
}

func (s *Shell) receive(ctx context.Context, receiver *pageserver.Receiver, prepared func() error) error {
	if err := wire.WriteReply(s.conn, wire.Reply{Kind: wire.Welcome, OtherKernel: s.builder.mustLeaveVDSO(), Storage: s.files.offerStorage(), Rekeys: s.files.storage.Rekeys}); err != nil {
		return err
	}
	for {
		m, err := receiver.Next(ctx)
		if err == nil && m.Kind == wire.KindLanes { // in the place of pages
			if err = s.receiveLanes(ctx, m.Payload); err == nil {
				continue
			}
		}
		s.memory.stopPopulating()
		if errors.Is(err, io.EOF) {
			return errors.New("the source closed the page stream")
		}
		if err != nil {
			return fmt.Errorf("receiving pages: %w", err)
		}
		// A message comes when everything before it is in its place.
		if err := s.memory.settle(ctx); err != nil {
			return err
		}
		switch m.Kind {
		case wire.KindBase:
			if s.base, err = image.DecodeBase(m.Payload); err != nil {
				return err
			}
		case wire.KindLayout, wire.KindLayoutPatch:
			decode := image.DecodeLayout
			if m.Kind == wire.KindLayoutPatch { // the source is frozen
				freezer.KeepQuiet(decisionTakes)
				decode = s.base.PatchLayout
			}
			l, err := decode(m.Payload)
			if err != nil {
				return err
			}
			if err := s.applyLayout(ctx, l.Renumbered(s.ids.numbering())); err != nil {
				return fmt.Errorf("creating the mappings of round %d: %w", l.Round, err)
			}
			if l.Round == 0 {
				s.startPopulating(ctx)
			}
		case wire.KindMissing:
			if err := s.lazy.noteMissing(m.Payload); err != nil {
				return err
			}
		case wire.KindCompare:
			if s.summed, err = wire.DecodeRuns(m.Payload); err == nil {
				err = s.summed.Sum(ctx, s.memory)
			}
			if err != nil {
				return fmt.Errorf("verifying memory: %w", err)
			}
		case wire.KindBarrier:
			round, err := wire.DecodeBarrier(m.Payload)
			if err != nil {
				return err
			}
			if err := s.answerBarrier(ctx, round); err != nil {
				return err
			}
		case wire.KindStorage:
			if err := s.files.settleStorage(ctx, m.Payload); err != nil {
				return err
			}
		case wire.KindDatabases:
			if s.databases, err = wire.DecodeDatabases(m.Payload); err != nil {
				return err
			}
		case wire.KindFiles:
			if err := s.files.applyFiles(m.Payload); err != nil {
				return err
			}
		case wire.KindLayer:
			if err := s.managed.applyLayer(m.Payload); err != nil {
				return err
			}
		case wire.KindNeeds:
			if err := s.files.answerNeeds(ctx, m.Payload); err != nil {
				return err
			}
		case wire.KindEarly:
			seen, err := image.DecodeEarly(m.Payload)
			if err == nil {
				s.early.Received = seen.Readdressed(s.managed.Addresses)
				err = lifecycle.Prepare(ctx, s.inventoryRestore(), true)
			}
			if err != nil {
				return err
			}
		case wire.KindStateOverlapped, wire.KindStateAhead:
			if !s.stateReceived.IsZero() {
				return errors.New("only the first state may precede its pages")
			}
			// A restricted migration's source is not trusted with the rule.
			s.overlapped = m.Kind == wire.KindStateOverlapped && s.rights == nil && s.lazy.pager == nil
			defer s.receiveLastPages(ctx, receiver)()
			fallthrough
		case wire.KindState:
			if s.stateReceived.IsZero() { // it may come again, as often as the source likes
				s.stateReceived = time.Now()
				freezer.KeepQuiet(decisionTakes)
			}
			if done, err := s.prepare(ctx, m.Payload, prepared); done || err != nil {
				return err
			}
		default:
			return fmt.Errorf("unexpected message of kind %d", m.Kind)
		}
	}
}

// receiveLanes places the pages of a round that come over further connections.
func (s *Shell) receiveLanes(ctx context.Context, count []byte) error {
	conn, can := s.conn.(wire.LaneConn)
	if !can || len(count) != 1 || count[0] == 0 || count[0] > wire.MaxLanes || !s.stateReceived.IsZero() {
		return errors.New("unexpected announcement of further page connections")
	}
	if s.lanes == nil {
		lanes, err := conn.Lanes(ctx, int(count[0]))
		if err != nil {
			return err
		}
		s.lanes = pageserver.NewLaneReceivers(lanes, pageSink{s})
	}
	return s.lanes.Round(ctx)
}

// answerBarrier completes a round, or answers a question about this host's features.
func (s *Shell) answerBarrier(ctx context.Context, round uint32) error {
	reply := wire.Reply{Kind: wire.Placed, Round: round}
	switch round {
	case wire.AskCompare:
		reply.Compares = true
	case wire.AskFeatures:
		if _, can := s.conn.(wire.LaneConn); can {
			reply.Lanes = min(runtime.GOMAXPROCS(0), wire.MaxLanes)
		}
		reply.Compares, reply.Schema, reply.Siblings = true, image.BaseSchema(), s.managed.Exchange != nil
		fallthrough
	case wire.AskListeners:
		reply.NoQueues = netsock.CanFillListeners() != nil
		reply.HalfOpen = !reply.NoQueues && netsock.CanRestoreHalfOpen() == nil
	case wire.AskLayers:
		if err := s.files.acceptLayers(); err != nil {
			return err
		}
		reply.Layers = true
	case wire.AskBase:
		reply.Schema = image.BaseSchema()
	default:
		if err := errors.Join(s.files.storage.finishRound(), s.files.finishFiles(s.files.known), s.files.storage.awaitDurable()); err != nil {
			return err
		}
		if err := s.prestage(ctx); err != nil {
			return err
		}
		lifecycle.WarmArrival()
	}
	return wire.WriteReply(s.conn, reply)
}

// decisionTakes is more than it takes until the process runs here, if all goes well.
const decisionTakes = 300 * time.Millisecond

// prepare builds the rest and says so, unless there are pages to be sent again first.
func (s *Shell) prepare(ctx context.Context, payload []byte, prepared func() error) (done bool, err error) {
	defer trace.StartRegion(ctx, "freeze").End()
	m, verify, err := wire.DecodePatchedState(payload, s.early.Received, s.base)
	if err != nil {
		return false, err
	}
	m = m.Renumbered(s.ids.numbering()).Readdressed(s.managed.Addresses)
	if err := s.checkRights(ctx, m); err != nil {
		return false, err
	}
	if verify != nil || !s.overlapped {
		if err := s.awaitPages(); err != nil {
			return false, err
		}
	}
	if err := s.files.storage.finishRound(); err != nil {
		return false, err
	}
	if err := s.meet(ctx, StageFiles); err != nil {
		return false, err
	}
	if verify != nil {
		differing, err := verify.DifferingFrom(ctx, s.summed, s.memory)
		s.summed = nil
		if err != nil {
			return false, fmt.Errorf("verifying memory: %w", err)
		}
		switch {
		case len(differing) == 0:
		case verify.Repair:
			return false, wire.WriteReply(s.conn, wire.Reply{Kind: wire.Differs, Runs: differing})
		default:
			return false, fmt.Errorf("verifying memory: it differs from the source in %v and %d other ranges", differing[0], len(differing)-1)
		}
	}
	if err := s.managed.adjust(ctx, m); err != nil {
		return false, err
	}
	if s.arrival, err = lifecycle.ArrivalOf(m, s.config.Migration, netsock.PrestagedConnections(&s.early), s.files.stage, s.rights); err != nil {
		return false, err
	}
	if err := s.files.cover(&s.arrival); err != nil {
		return false, err
	}
	var preparing errgroup.Group // which takes about as long
	kept := s.arrival            // the build learns more
	save := func() error { return kept.Save(s.arrivalFile()) }
	if !kept.Stages() {
		preparing.Go(save)
	} else if err := save(); err != nil { // what it stages is to be known before
		return false, err
	}
	preparing.Go(func() error { return s.network.prepareQueues(m) })
	preparing.Go(s.checkUnused)
	if err = s.network.beginHold(m); err == nil {
		err = s.withPostCopy(ctx, func() error { return s.build(ctx, m) })
	}
	if err := errors.Join(err, preparing.Wait(), s.files.storage.awaitDurable()); err != nil {
		return false, err
	}
	if len(s.arrival.Names) > 0 { // of which more is known now
		if err := s.arrival.Save(s.arrivalFile()); err != nil {
			return false, err
		}
	}
	var addresses []netip.Addr
	if s.managed.Adjust != nil {
		addresses = s.managed.reachable
	} else if len(s.arrival.Lodging.Flows) > 0 || m.Waiting > 0 {
		// Where the source has found it, the network does.
		best, _ := netip.ParseAddrPort(s.conn.LocalAddr().String())
		if addresses, err = hostnet.Reachable(best.Addr().Unmap()); err != nil {
			return false, err
		}
	}
	s.plan.Prepared = true
	for i := range m.Processes {
		s.plan.Living = append(s.plan.Living, m.Processes[i].PID)
	}
	if err := s.save(); err != nil {
		return false, err
	}
	if err := prepared(); err != nil {
		return false, err
	}
	s.preparedAt = time.Now()
	err = wire.WriteReply(s.conn, wire.Reply{Kind: wire.Prepared, Addresses: addresses, Took: int64(s.preparedAt.Sub(s.stateReceived))})
	if s.config.Options.Rehearse && file.HasLocks(m) { // the source takes them back before it reports the end of a dry run
		_ = s.kill(ctx) // Release tries again
	}
	return true, err
}

// takeLate takes what the source sends after COMMIT: what waits in its listeners, and, once
// the process runs here, the signals that reached its copy after it was dumped.
func (s *Shell) takeLate(receiver *pageserver.Receiver) {
	defer s.conn.Close()
	for {
		m, err := receiver.Next(context.Background())
		if err != nil {
			return
		}
		switch m.Kind {
		case wire.KindQueues:
			queues, err := image.DecodeAcceptQueues(m.Payload)
			if err != nil {
				return
			}
			select {
			case s.network.queues <- queues.Renumbered(s.ids.numbering()).Readdressed(s.managed.Addresses):
			case <-s.ran: // nobody waits for them any more
			}
		case wire.KindPackets:
			if <-s.ran; !s.gone && s.managed.Packets != nil {
				s.managed.Packets(m.Payload)
			}
		case wire.KindSignals:
			signals, err := wire.DecodeSignals(m.Payload)
			if err != nil {
				return
			}
			<-s.ran
			if s.gone || !s.deliver(signals) { // without our word the source tells of them
				return
			}
			_ = s.conn.SetWriteDeadline(time.Now().Add(time.Second))
			if wire.WriteReply(s.conn, wire.Reply{Kind: wire.Signalled}) != nil {
				return
			}
		default:
			return
		}
	}
}

// deliver sends signals to who is in the group: the source may name any process, at any time.
// It reports whether all have arrived; whoever has exited meanwhile misses nothing.
func (s *Shell) deliver(signals *wire.Signals) (arrived bool) {
	here := s.ids.numbering()
	ours, err := s.group.Processes()
	if err != nil {
		return false
	}
	arrived = true
	for _, p := range signals.Processes {
		pid := here.Of(p.PID)
		if !slices.Contains(ours, pid) {
			continue
		}
		send := func(tid int, all [][]byte) {
			for _, info := range all {
				// Asked each time: they can be so many that it is another's before the last one.
				arrived = s.maySignal(pid) && deliver(pid, tid, info) && arrived
			}
		}
		send(0, p.Shared)
		for _, t := range p.Threads {
			send(here.Of(t.TID), t.Pending)
		}
	}
	return arrived
}

// maySignal reports a process that is one of the users' now: it may have become somebody else's, as by sudo(8).
func (s *Shell) maySignal(pid int) bool {
	if s.rights == nil {
		return true
	}
	status, err := procfs.Process{PID: pid}.Status()
	return err == nil && s.rights.HasUser(status.UIDs[0])
}

// deliver sends one signal on. A process cannot be told in another's name that
// the kernel or kill(2) sent it (rt_sigqueueinfo(2)); then the number has to do.
func deliver(pid, tid int, info []byte) bool {
	number := unix.Signal(uint32(info[0]) | uint32(info[1])<<8)
	var err error
	if tid == 0 {
		err = queueInfo(unix.SYS_RT_SIGQUEUEINFO, info, uintptr(pid), uintptr(number))
	} else {
		err = queueInfo(unix.SYS_RT_TGSIGQUEUEINFO, info, uintptr(pid), uintptr(tid), uintptr(number))
	}
	switch {
	case !errors.Is(err, unix.EPERM):
	case tid == 0:
		err = unix.Kill(pid, number)
	default:
		err = unix.Tgkill(pid, tid, number)
	}
	return err == nil || errors.Is(err, unix.ESRCH)
}
