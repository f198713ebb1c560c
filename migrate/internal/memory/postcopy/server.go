package postcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A Server answers a destination's requests from the memory of the frozen source processes.
type Server struct {
	codec     pageserver.Codec
	bandwidth uint64 // bytes a second, for background requests; 0: no limit

	ready     chan struct{}
	markReady func()

	mu     sync.RWMutex
	spaces map[pageserver.SpaceID]io.ReaderAt
}

// NewServer returns a Server that has no memory to offer yet.
func NewServer(codec pageserver.Codec, bandwidth uint64) *Server {
	s := &Server{codec: codec, bandwidth: bandwidth, ready: make(chan struct{})}
	s.markReady = sync.OnceFunc(func() { close(s.ready) })
	return s
}

// Ready is closed once the destination has answered on a connection.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Offer replaces the memory that may be read, which is /proc/PID/mem of frozen processes.
// It returns when no read of the earlier memory is in progress.
func (s *Server) Offer(spaces map[pageserver.SpaceID]io.ReaderAt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.spaces = spaces
}

var errGone = errors.New("the frozen copy on the source was killed")

// Read implements [pageserver.Source].
func (s *Server) Read(id pageserver.SpaceID, ranges []pageserver.Range, buf []byte) ([]pageserver.Range, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	memory := s.spaces[id]
	if memory == nil {
		return nil, errGone
	}
	for _, r := range ranges {
		n, err := memory.ReadAt(buf[:r.Pages*pageSize], int64(addressOf(r.First)))
		if errors.Is(err, io.EOF) || errors.Is(err, unix.EIO) {
			return nil, errGone
		}
		if err != nil {
			return nil, err
		}
		buf = buf[n:]
	}
	return nil, nil
}

// Serve answers requests until the destination reports the end of post-copy. After an
// error it may be called with another connection. It closes the connection.
func (s *Server) Serve(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	faults, background := make(chan []pageserver.Run, 1024), make(chan []pageserver.Run, 1024)
	var sending sync.WaitGroup
	sending.Go(func() { cancel(s.send(ctx, conn, faults, background)) })
	defer conn.Close()
	defer sending.Wait()
	defer cancel(nil)

	requests := pageserver.NewReceiver(conn, nil, pageserver.ReceiverOptions{})
	for {
		m, err := requests.Next(ctx)
		if err != nil {
			return migrate.PostCopy{}, err
		}
		queue := background
		switch m.Kind {
		case kindReady:
			s.markReady()
			continue
		case kindOver:
			var result migrate.PostCopy
			err := json.Unmarshal(m.Payload, &result)
			return result, err
		case kindFault:
			queue = faults
		case kindBackground:
		default:
			return migrate.PostCopy{}, fmt.Errorf("%w: unknown kind %d", errMalformed, m.Kind)
		}
		runs, pages, err := decodeRanges(m.Payload)
		if err != nil || pages > maxRequestPages {
			return migrate.PostCopy{}, errors.Join(err, fmt.Errorf("invalid request for %d pages", pages))
		}
		select {
		case queue <- runs:
		case <-ctx.Done():
			return migrate.PostCopy{}, context.Cause(ctx)
		}
	}
}

// maxOwed bounds how long faults beyond the bandwidth limit delay the other pages, and so the end of the risk.
const maxOwed = 100 * time.Millisecond

// send answers faults first. They count against the bandwidth limit but never wait for it.
func (s *Server) send(ctx context.Context, conn net.Conn, faults, background <-chan []pageserver.Run) error {
	sender := pageserver.NewSender(conn, s, pageserver.SenderOptions{Codec: s.codec})
	var allowedAt time.Time
	for n := uint32(0); ; {
		var runs []pageserver.Run
		var allowed <-chan time.Time
		others := background
		if wait := time.Until(allowedAt); wait > time.Millisecond {
			others, allowed = nil, time.After(wait)
		}
		if len(faults) > 0 {
			others = nil
		}
		select {
		case runs = <-faults:
		case runs = <-others:
		case <-allowed:
			continue
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		stats, err := sender.Round(ctx, pageserver.RoundSpec{N: n, Runs: slices.Values(runs), Urgent: true})
		if errors.Is(err, errGone) && sender.Message(ctx, kindGone, []byte(errGone.Error())) == nil {
			<-ctx.Done() // the destination replies with the outcome
		}
		if err != nil {
			return err
		}
		if n++; s.bandwidth > 0 {
			owed := min(max(time.Until(allowedAt), -stats.Duration), maxOwed)
			allowedAt = time.Now().Add(owed + time.Duration(float64(stats.WireBytes)/float64(s.bandwidth)*float64(time.Second)))
		}
	}
}
