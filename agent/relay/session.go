package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

var (
	// errEnd says that the other side has come to the stream's end, and waits to hear that this one knows.
	errEnd = errors.New("the stream has ended")
	// errDry says that nothing more will come out of a pipe. It is not io.EOF, with which a connection ends, and so a wait for the pipe.
	errDry = errors.New("the pipe has no writer")
	// errOver says that both know it.
	errOver = errors.New("the stream is closed on both sides")
)

// session goes on with the stream over a connection. errOver: there is nothing to go on with any more.
func (s *stream) session(ctx context.Context, l *link) (err error) {
	defer l.Close()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })() // who writes to a host that cannot be reached waits for long
	if s.record.Phase == phaseOver {
		err = errEnd
	} else {
		err = s.converse(ctx, l)
	}
	if how, ok := errors.AsType[endedError](err); ok {
		s.awaitLastWords(ctx)
		if err := s.endStandIn(how.status); err != nil {
			return err
		}
		err = errOver
	}
	switch {
	case errors.Is(err, errOver):
		s.finish()
		_ = l.write(over, nil)
	case errors.Is(err, errEnd) && !s.record.Away: // who asks once more finds out that there is no such stream
		s.finish()
		_ = l.write(over, nil)
		return errOver
	case errors.Is(err, errEnd): // the other side cannot ask
		if s.record.Life && s.record.Phase != phaseOver && s.record.there() == nil {
			s.record.signal(s.record.PID, unix.SIGKILL) // as was done to who stood in for it, whom nothing else ends
		}
		s.endHere()
		return s.tellOver(l)
	}
	return err
}

// tellOver returns errOver when the other side has heard that this one knows of the end.
func (s *stream) tellOver(l *link) error {
	err := l.write(over, nil)
	for err == nil {
		var k kind
		if k, _, err = readFrame(l); err == nil && k == over {
			s.finish()
			return errOver
		}
	}
	return err
}

// converse has what flows through the pipe cross the connection, until the stream is over or that ends. It listens all
// the while: also when who has the pipe's other end takes his time.
func (s *stream) converse(ctx context.Context, l *link) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	heard := make(chan []byte)
	var beside sync.WaitGroup
	if s.record.Terminal {
		beside.Go(func() { s.followTerminal(ctx, l) })
	}
	if s.record.sends() {
		beside.Go(func() { cancel(s.listen(ctx, l, have, heard)) })
		err = s.send(ctx, l, heard)
	} else {
		beside.Go(func() { cancel(s.listen(ctx, l, data, heard)) })
		beside.Go(func() { s.watch(ctx, l) })
		err = s.receive(ctx, l, heard)
	}
	if cause := context.Cause(ctx); isEnd(cause) {
		err = cause
	} else {
		_ = l.Close() // which ends the listening
	}
	cancel(nil)
	beside.Wait()
	return err
}

// send takes what comes out of the pipe to the other side, which says how far it has come.
func (s *stream) send(ctx context.Context, l *link, places <-chan []byte) error {
	for {
		select {
		case place := <-places:
			if err := s.store.forget(binary.LittleEndian.Uint64(place)); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		held, err := s.store.held()
		if err == nil && held == 0 {
			err = s.take(ctx)
		}
		if err := s.syncTerminal(l); err != nil { // before the keys or text that follow a change
			return err
		}
		if errors.Is(err, errDry) {
			if err := l.write(end, nil); err != nil {
				return err
			}
			<-ctx.Done()
			return context.Cause(ctx)
		}
		if err != nil {
			return err
		}
		content, err := s.store.content()
		if err == nil {
			err = l.write(data, content)
		}
		if err != nil {
			return err
		}
	}
}

func isEnd(err error) bool {
	_, ended := errors.AsType[endedError](err)
	return ended || errors.Is(err, errEnd) || errors.Is(err, errOver)
}

// listen hands over what frames of the awaited kind say, and returns why no more of them come.
func (s *stream) listen(ctx context.Context, l *link, awaited kind, payloads chan<- []byte) error {
	for {
		k, payload, err := readFrame(l)
		switch {
		case err != nil:
			return err
		case k == end, k == gone:
			return errEnd
		case k == over:
			return errOver
		case k == ended && s.record.Life && !s.record.Away:
			return endedError{statusOf(payload)}
		case k == size, k == modes:
			if err := s.hearTerminal(k, payload); err != nil {
				return err
			}
			continue
		case k != awaited:
			return fmt.Errorf("unexpected frame type %d (expected %d)", k, awaited)
		}
		select {
		case payloads <- payload:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// receive writes what comes from the other side into the pipe.
func (s *stream) receive(ctx context.Context, l *link, pieces <-chan []byte) error {
	err := s.store.clear()
	for {
		if err == nil {
			err = l.writeHave(s.store.end)
		}
		if err != nil {
			return err
		}
		select {
		case piece := <-pieces:
			err = s.deliver(ctx, piece)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if errors.Is(err, errNoReader) { // which the other side hears at the same moment
			<-ctx.Done()
			return context.Cause(ctx)
		}
	}
}

// watch tells the other side when nobody reads from the pipe any more, or how the process of a life has ended. If the
// connection has ended by then, the next one says so.
func (s *stream) watch(ctx context.Context, l *link) {
	if s.record.Life {
		s.tellEnd(ctx, l)
	} else if !s.endsInLog() && errors.Is(awaitNoReader(ctx, s.pipe), errNoReader) {
		_ = l.write(gone, nil)
	}
}

func (s *stream) deliver(ctx context.Context, payload []byte) error {
	for len(payload) > 0 {
		n, err := s.store.put(payload)
		switch {
		case err != nil:
		case s.record.Life:
			err = s.obey()
		case s.endsInLog():
			err = s.store.log(s.pipe)
		default:
			if err = s.syncTerminal(nil); err == nil { // a receiver sends nothing
				err = s.store.move(ctx, s.pipe)
			}
		}
		if err != nil {
			return err
		}
		payload = payload[n:]
	}
	return nil
}
