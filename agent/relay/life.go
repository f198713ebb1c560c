package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/parasite"
)

// The life of a process that has moved is a stream of signals to it, from the pipe of who stands in for it at home
// (parasite.Vacate). Where the process is they are delivered, and when it has ended the stand-in ends, too, as it did.

// An endedError says how a process has ended.
type endedError struct{ status unix.WaitStatus }

func (e endedError) Error() string {
	return fmt.Sprintf("the process exited with status %#x", uint32(e.status))
}

// unknownEnd is told of a process whose end nobody has seen.
const unknownEnd = unix.WaitStatus(unix.SIGHUP)

const maxSignal = 64 // _NSIG (arch/x86/include/asm/signal.h)

// statusOf reads how the other side says that a process has ended. By what ends no process its stand-in would not end either.
func statusOf(payload []byte) unix.WaitStatus {
	status := unix.WaitStatus(binary.LittleEndian.Uint32(payload))
	survived := []unix.Signal{unix.SIGCHLD, unix.SIGCONT, unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU, unix.SIGURG, unix.SIGWINCH}
	if status.Exited() || status.Signaled() && status.Signal() <= maxSignal && !slices.Contains(survived, status.Signal()) {
		return status
	}
	return unknownEnd
}

// LeaveLife prepares the one of a process that may leave this host with a migration.
func (h *Host) LeaveLife(migration string, pid int) (*image.Relay, error) {
	return h.leave(migration, record{PID: pid, FD: parasite.Signals, Life: true, Relay: image.Relay{Input: true}})
}

// livesHere finds the life of a process that is on this host.
func livesHere(pid int) func(*stream) bool {
	return func(s *stream) bool {
		return s.record.Away && s.record.Life && s.record.Phase == phaseOpen && s.record.PID == pid && s.record.there() == nil
	}
}

// LifeOf is that of a process that is on this host, without what it takes to go on with it; nil: it has none.
func (h *Host) LifeOf(pid int) *image.Relay {
	s := h.find(livesHere(pid))
	if s == nil {
		return nil
	}
	return &image.Relay{ID: s.record.ID, Host: s.record.Host, Address: s.record.Address, Input: true}
}

// SuspendLife is Suspend for that of a process. nil: it has none.
func (h *Host) SuspendLife(migration string, pid int) (*image.Relay, error) {
	return h.suspend(migration, livesHere(pid))
}

// EnterLife is Enter for the life of a process that may come here, and is an empty one yet. If there are users, the
// host where it is at home is not trusted with signals to others.
func (h *Host) EnterLife(migration string, relay image.Relay, pid int, users []uint32) error {
	stat, err := procfs.Process{PID: pid}.Stat()
	if err != nil {
		return err
	}
	return h.enter(record{Relay: relay, Life: true, Users: users, PID: pid, Start: stat.StartTime, Undecided: migration}, func(s *stream) error {
		return errors.Join(s.openProcess(), control(s.store.pipe, s.open)) // it needs no other pipe
	})
}

// Attend begins with the lives of processes that have left with a migration, when others stand in for them. As Commit, it
// has to be repeated after an error.
func (h *Host) Attend(migration string) error {
	return h.decide(migration, func(s *stream) error {
		if s.record.Life {
			return s.begin()
		}
		return nil
	})
}

// atHome finds a life whose process has left this host, where another one with its id stands in for it.
func atHome(life *image.Relay, pid int) func(*stream) bool {
	return func(s *stream) bool {
		return !s.record.Away && s.record.Life && s.record.Phase == phaseOpen && s.record.ID == life.ID && s.record.PID == pid && s.record.there() == nil
	}
}

// StandsIn reports whether who has that id on this host stands in for the process of a life.
func (h *Host) StandsIn(life *image.Relay, pid int) bool { return h.find(atHome(life, pid)) != nil }

// GiveWay ends who stands in for a process that comes home now: it needs its id. Who has started it is told that it was
// killed, and that id is free when he has asked.
func (h *Host) GiveWay(ctx context.Context, life *image.Relay, pid int) {
	if h.endLife(atHome(life, pid)) {
		awaitForgotten(ctx, pid)
	}
}

// endLife reports whether there was one.
func (h *Host) endLife(which func(*stream) bool) bool {
	s := h.find(which)
	h.claim(s, which, func() {
		s.stop()
		if h.find(which) != nil { // else it has just ended
			s.finish()
		}
	})
	return s != nil
}

// awaitForgotten waits until who has started a process has asked for its status, for a while.
func awaitForgotten(ctx context.Context, pid int) {
	giveUp := time.After(time.Second)
	for {
		if _, err := (procfs.Process{PID: pid}).Stat(); errors.Is(err, procfs.ErrGone) {
			return
		}
		select {
		case <-time.After(time.Millisecond):
		case <-giveUp:
			return
		case <-ctx.Done():
			return
		}
	}
}

// awaitLastWords waits for the end of what the process of a life has written: who hears that it has ended goes on to read its log, or
// prints a prompt. Not for long, as its children may write on.
func (s *stream) awaitLastWords(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	flows := func() bool {
		s.host.mu.Lock()
		defer s.host.mu.Unlock()
		for _, other := range s.host.streams {
			if r := &other.record; r.Migration == s.record.Migration && !r.Away && !r.Life && !r.sends() {
				return true
			}
		}
		return false
	}
	for flows() {
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
			return
		}
	}
}

// endStandIn ends who stands in for a process, as that has ended.
func (s *stream) endStandIn(status unix.WaitStatus) error {
	s.releaseTerminal()
	stat, err := s.record.process()
	if errors.Is(err, errGone) || err == nil && (stat.Exiting() || stat.Command != resource.StandInName) {
		return nil // it was killed
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	tracer := parasite.NewTracer()
	p, err := tracer.Seize(s.record.PID)
	if err == nil {
		err = p.Stop(ctx)
	}
	if err == nil {
		err = p.End(ctx, status)
	}
	return errors.Join(err, tracer.Close())
}

// obey delivers the signals that wait in the store.
func (s *stream) obey() error {
	return s.store.eachSignal(func(signal unix.Signal, toJob bool) {
		switch {
		case s.record.there() != nil, signal == unix.SIGWINCH && s.hasTerminal():
		case toJob:
			s.record.signalGroup(signal)
		default:
			s.record.signal(s.record.PID, signal)
		}
	})
}

// eachSignal empties the store of a life, and calls f with what is to be passed on.
func (s *store) eachSignal(f func(signal unix.Signal, toJob bool)) error {
	for {
		held, err := s.held()
		if err != nil || held == 0 {
			return err
		}
		var info parasite.SigInfo
		if _, err := io.ReadFull(s.pipe, info[:min(held, len(info))]); err != nil {
			return err
		}
		if signal := unix.Signal(info.Signal()); signal > 0 && signal <= maxSignal && signal != unix.SIGCHLD {
			f(signal, fromTerminal(&info))
		}
	}
}

// signal sends one to a process, unless that has ended or become somebody else's, as by sudo(8).
func (r *record) signal(pid int, signal unix.Signal) {
	if len(r.Users) > 0 {
		if status, err := (procfs.Process{PID: pid}).Status(); err != nil || !slices.Contains(r.Users, status.UIDs[0]) {
			return
		}
	}
	_ = unix.Kill(pid, signal)
}

// signalGroup does that for the process group that who has moved leads. The kernel cannot be left to choose among its members: it would take
// a thread of ours whose real user is theirs, and which they could kill.
func (r *record) signalGroup(signal unix.Signal) {
	if len(r.Users) == 0 {
		_ = unix.Kill(-r.PID, signal) // it may have ended
		return
	}
	all, _ := procfs.All() // if that is not known, nobody is in it
	for _, pid := range all {
		if group, err := unix.Getpgid(pid); err == nil && group == r.PID {
			r.signal(pid, signal)
		}
	}
}

// openProcess opens the process of a life, unless it is open: who has it open is told of its end, however late he asks.
func (s *stream) openProcess() error {
	if s.process != nil {
		return nil
	}
	fd, err := unix.PidfdOpen(s.record.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return errGone
	}
	if err != nil {
		return err
	}
	_, err = s.record.process()
	if err == nil {
		err = unix.SetNonblock(fd, true) // which has the runtime wait for it
	}
	if err != nil {
		return errors.Join(err, unix.Close(fd))
	}
	s.process = os.NewFile(uintptr(fd), "process")
	return nil
}

// awaitEnd returns how the process has ended.
func (s *stream) awaitEnd(ctx context.Context) (unix.WaitStatus, error) {
	err := s.openProcess()
	if errors.Is(err, errGone) {
		return unknownEnd, nil
	}
	if err == nil {
		err = await(ctx, s.process, unix.POLLIN)
	}
	if err != nil {
		return 0, err
	}
	status := unknownEnd
	err = control(s.process, func(fd int) error {
		status = endOf(fd, s.record.PID)
		return nil
	})
	return status, err
}

// endOf is the status of a process that has ended. Before Linux 6.15 it is known until its parent asks for it.
func endOf(pidfd, pid int) unix.WaitStatus {
	for deadline := time.Now().Add(10 * time.Second); ; {
		reaped := unix.PidfdSendSignal(pidfd, 0, nil, 0) != nil
		if stat, err := (procfs.Process{PID: pid}).Stat(); err == nil && stat.State == 'Z' {
			return unix.WaitStatus(stat.ExitStatus)
		}
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
		if err := unix.IoctlPidfdInfo(pidfd, &info); err == nil && info.Mask&unix.PIDFD_INFO_EXIT != 0 {
			return unix.WaitStatus(info.Exit_code)
		}
		if reaped || time.Now().After(deadline) {
			return unknownEnd
		}
		// It is being reaped: it is no longer a zombie, and the kernel has yet to record the status.
		<-time.After(time.Millisecond)
	}
}

// tellEnd tells the other side, when it has come to that.
func (s *stream) tellEnd(ctx context.Context, l *link) {
	switch status, err := s.awaitEnd(ctx); {
	case err == nil:
		_ = l.write(ended, binary.LittleEndian.AppendUint32(nil, uint32(status))) // the next connection says it once more
	case ctx.Err() == nil:
		_ = l.Close() // and looks once more
	}
}
