package postcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/pageserver"
)

// A fault waits on the link behind the background pages in flight, so there are few of
// these while threads fault, and enough to fill a fast link otherwise.
const (
	busyRequestPages  = 32
	busyWindowPages   = 64
	quietRequestPages = 128
	quietWindowPages  = 512
	quietAfter        = 20 * time.Millisecond
	// readAheadPages after a fault are requested before other background pages.
	readAheadPages = 64
	// farewellTimeout is how long the source may take to read the outcome and hang up.
	farewellTimeout = 5 * time.Second
)

// A fetcher is the state of one connection. It is guarded by the Pager's lock.
type fetcher struct {
	*Pager
	cancel   context.CancelCauseFunc
	receiver *pageserver.Receiver

	faults     Missing // requested for a fault
	background Missing // requested otherwise, and in flight
	inFlight   uint64  // pages in background
	todo       Missing // not requested yet; nil before Start
	queue      []pageserver.Run
	readAhead  pageserver.Run
	lastFault  time.Time
}

// Fetch receives pages over a connection to a [Server], in the place of any earlier one. It
// returns nil when post-copy is over and the source has been told. It closes the connection.
func (p *Pager) Fetch(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithCancelCause(ctx)
	f := &fetcher{Pager: p, cancel: cancel, faults: make(Missing), background: make(Missing)}
	f.receiver = pageserver.NewReceiver(conn, f, pageserver.ReceiverOptions{Workers: 1})
	p.mu.Lock()
	if p.fetcher != nil {
		p.fetcher.cancel(errors.New("the source has reconnected"))
	}
	p.fetcher = f
	p.mu.Unlock()

	var receiving sync.WaitGroup
	receiving.Go(func() {
		m, err := f.receiver.Next(ctx)
		if err == nil && m.Kind == kindGone {
			p.Abandon(fmt.Errorf("%.200s", m.Payload))
			_, err = f.receiver.Next(ctx) // until the source hangs up
		}
		cancel(err)
	})
	err := f.request(ctx, pageserver.NewSender(conn, nil, pageserver.SenderOptions{}))
	if err == nil {
		defer time.AfterFunc(farewellTimeout, func() { cancel(nil) }).Stop()
	} else {
		cancel(err)
	}
	receiving.Wait()
	_ = conn.Close()

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.received.WireBytes += f.receiver.Progress().Total.WireBytes; p.fetcher == f {
		p.fetcher = nil
	}
	p.notify() // the wake-up may have been for the next connection
	return err
}

type request struct {
	kind    uint8
	payload []byte
}

// request sends requests as they become due, and then the outcome.
func (f *fetcher) request(ctx context.Context, sender *pageserver.Sender) error {
	for due := append([]request{{kind: kindReady}}, f.due()...); ; due = f.due() {
		for _, r := range due {
			if err := sender.Message(ctx, r.kind, r.payload); err != nil {
				return err
			}
		}
		select {
		case <-f.wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-f.over:
			outcome, err := json.Marshal(f.Status())
			if err != nil {
				return err
			}
			return sender.Message(ctx, kindOver, outcome)
		}
	}
}

// due returns the requests to send now.
func (f *fetcher) due() (due []request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.spaces {
		var pages []pageserver.Range
		for _, addr := range s.waiting {
			if page, lacks := s.lacks(addr); lacks && !f.faults[s.id].Overlaps(page) {
				f.faults.of(s.id).Add(page)
				f.todo[s.id].Remove(page)
				pages, f.lastFault = append(pages, page), time.Now()
				f.readAhead = pageserver.Run{Space: s.id, Range: pageserver.Range{First: page.First, Pages: readAheadPages}}
			}
		}
		for some := range slices.Chunk(pages, maxRequestPages) {
			due = append(due, request{kindFault, encodeRanges(s.id, some)})
		}
	}
	if f.thawed.IsZero() {
		return due
	}
	if f.todo == nil {
		f.plan()
	}
	size, window := uint64(quietRequestPages), uint64(quietWindowPages)
	if time.Since(f.lastFault) < quietAfter || time.Since(f.thawed) < quietAfter {
		size, window = busyRequestPages, busyWindowPages
	}
	for f.inFlight+size <= window {
		id, left := f.readAhead.Space, size
		ranges := f.take(nil, &f.readAhead, &left)
		for left > 0 && len(f.queue) > 0 && (len(ranges) == 0 || f.queue[0].Space == id) {
			id, ranges = f.queue[0].Space, f.take(ranges, &f.queue[0], &left)
			if f.queue[0].Pages == 0 {
				f.queue = f.queue[1:]
			}
		}
		if len(ranges) == 0 {
			break
		}
		due = append(due, request{kindBackground, encodeRanges(id, ranges)})
	}
	return due
}

// plan lists the pages that any process lacks.
func (f *fetcher) plan() {
	f.todo = make(Missing)
	for _, s := range f.spaces {
		for r := range s.missing.All() {
			f.todo.of(s.id).Add(r)
			f.queue = append(f.queue, pageserver.Run{Space: s.id, Range: r})
		}
	}
}

// take appends up to *left pages from the front of a run to ranges, and marks them as in flight.
func (f *fetcher) take(ranges []pageserver.Range, from *pageserver.Run, left *uint64) []pageserver.Range {
	for *left > 0 && from.Pages > 0 {
		front := pageserver.Range{First: from.First, Pages: min(from.Pages, maxRequestPages)}
		part, ok := firstWithin(f.todo[from.Space], front)
		if ok {
			part.Pages = min(part.Pages, *left)
			front.Pages = uint64(part.First-from.First) + part.Pages
			f.todo[from.Space].Remove(part)
		}
		if ok && f.lacking(from.Space, part) != nil {
			f.background.of(from.Space).Add(part)
			ranges, *left, f.inFlight = append(ranges, part), *left-part.Pages, f.inFlight+part.Pages
		}
		from.First, from.Pages = from.First+pageserver.PageNo(front.Pages), from.Pages-front.Pages
	}
	return ranges
}

// lacking returns a space that lacks some of the pages, or nil.
func (f *fetcher) lacking(id pageserver.SpaceID, r pageserver.Range) *space {
	for _, s := range f.spaces {
		if s.id == id && s.missing.Overlaps(r) {
			return s
		}
	}
	return nil
}

// Write implements [pageserver.Sink]. Only missing pages are placed, so the source cannot change any other memory.
func (f *fetcher) Write(id pageserver.SpaceID, ranges []pageserver.Range, buf []byte) error {
	return f.place(id, ranges, func(s *space, r pageserver.Range, offset uint64) error { return f.fillLocked(s, r, buf[offset:]) })
}

// Zero implements [pageserver.Sink]. A page that is not missing gets the zero page when it faults.
func (f *fetcher) Zero(id pageserver.SpaceID, ranges []pageserver.Range) error {
	return f.place(id, ranges, func(s *space, r pageserver.Range, _ uint64) error {
		s.missing.Remove(r)
		return nil
	})
}

// Drop implements [pageserver.Sink].
func (f *fetcher) Drop(pageserver.SpaceID, []pageserver.Range) error {
	return fmt.Errorf("%w: pages cannot be dropped", errMalformed)
}

func (f *fetcher) place(id pageserver.SpaceID, ranges []pageserver.Range, fill func(*space, pageserver.Range, uint64) error) error {
	f.mu.Lock()
	defer f.unlock()
	if f.stopping.Load() || f.keeper == nil {
		return nil
	}
	var offset uint64
	for _, r := range ranges {
		for s := f.lacking(id, r); s != nil; s = f.lacking(id, r) { // a fork can add one meanwhile
			if err := fill(s, r, offset); err != nil {
				return err
			}
		}
		for part := range f.background[id].Within(r) {
			f.inFlight -= part.Pages
		}
		f.background[id].Remove(r)
		offset += r.Pages * pageSize
	}
	f.received.Pages += offset / pageSize
	_ = f.keeper.append(record{op: opPlaced, data: encodeRanges(id, ranges)}) // or the next agent fetches them again
	return f.advanceLocked()
}
