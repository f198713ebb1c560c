package postcopy

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/parasite"
)

// A space is an address space that lacks pages: that of a migrated process, or a copy that fork has made of one.
type space struct {
	id        pageserver.SpaceID // at the source
	slot      int                // of its userfaultfd in the keeper
	file      *uffd.File         // nil during a replay
	addresses addressMap
	missing   pageserver.PageSet // by origin
	waiting   []uint64           // addresses of unresolved faults
}

func (s *space) forget(extents []extent) {
	for _, e := range extents {
		if e.origin != 0 {
			s.missing.Remove(pagesAt(e.origin, e.Bytes()))
		}
	}
}

// lacks returns the origin of an address and whether that page is missing.
func (s *space) lacks(addr uint64) (pageserver.Range, bool) {
	origin := s.addresses.originOf(addr)
	page := pagesAt(origin, pageSize)
	return page, origin != 0 && s.missing.Overlaps(page)
}

// apply applies messages of the userfaultfd. It returns the new children, and whether an event is overdue.
func (s *space) apply(messages []byte) (children []*space, overdue bool) {
	for data := range slices.Chunk(messages, uffd.MessageBytes) {
		m := uffd.Parse(data)
		r := image.AddressRange{Start: m.Args[0], End: m.Args[1]}
		switch m.Event {
		case uffd.EventFault:
			if s.file != nil {
				s.waiting = append(s.waiting, m.Args[1]&^(pageSize-1))
			}
		case uffd.EventFork:
			children = append(children, &space{id: s.id, slot: int(uint32(m.Args[0])), addresses: s.addresses.clone(), missing: s.missing.Clone()})
		case uffd.EventRemap:
			overdue = s.addresses.remap(m.Args[0], m.Args[1], m.Args[2]) || overdue
		case uffd.EventRemove:
			s.forget(s.addresses.within(r))
		case uffd.EventUnmap:
			s.forget(s.addresses.take(r, false))
		}
	}
	return children, overdue
}

const (
	// overdueWait lets a preempted thread queue its event before the thread that overtook it can queue another.
	overdueWait = 20 * time.Millisecond
	// eventSpins is how often a refused placement is repeated before more events are read.
	// A thread that changes its address space in a loop leaves only short gaps.
	eventSpins = 64
)

// readLocked reads and applies one batch of messages. An error means that the process has been killed.
func (p *Pager) readLocked(s *space) error {
	messages, err := p.messagesLocked(s)
	if err != nil {
		return p.loseLocked(err)
	}
	children, overdue := s.apply(messages)
	for _, child := range children {
		fd := child.slot
		if !p.unkept {
			fd, err = p.keeper.duplicate(child.slot)
		}
		if err != nil {
			return p.loseLocked(fmt.Errorf("following a fork: %w", err))
		}
		child.file = uffd.New(fd)
		p.addLocked(child)
	}
	if overdue {
		time.Sleep(overdueWait) //nolint:forbidigo // backs off; no event says when the mapping change is complete
	}
	return nil
}

func (p *Pager) messagesLocked(s *space) ([]byte, error) {
	if !p.unkept {
		r, err := p.keeper.call(opRead, s.slot)
		if err == nil && r.result < 0 && r.result != -int64(unix.EAGAIN) {
			err = fmt.Errorf("reading a userfaultfd: %w", unix.Errno(-r.result))
		}
		if p.unkept = errors.Is(err, errNoKeeper); !p.unkept {
			return r.data, err
		}
	}
	buf := make([]byte, parasite.ReaderDataBytes)
	n, err := unix.Read(s.file.FD(), buf)
	if errors.Is(err, unix.EAGAIN) {
		return nil, nil
	}
	return buf[:max(n, 0)], err
}

// catchUpLocked is called when the kernel has refused a placement for the n-th time because of an event.
func (p *Pager) catchUpLocked(s *space, n int) error {
	switch {
	case p.stopping.Load():
		return errStopped
	case n%eventSpins != 0:
	case s.file.Readable():
		return p.readLocked(s)
	default: // the thread has not queued the event yet, or has not run since it was read
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 50_000}, nil)
	}
	return nil
}

// settled reports whether the map can be used.
func (s *space) settled() bool {
	if len(s.addresses.displaced) > 0 && !s.file.Changing() {
		s.addresses.settle()
	}
	return len(s.addresses.displaced) == 0
}

// fillLocked places those pages of a range that a space lacks.
func (p *Pager) fillLocked(s *space, r pageserver.Range, content []byte) error {
	most := r.Pages * pageSize // one call cannot span two mappings
	for refused := 0; ; {
		part, ok := firstWithin(s.missing, r)
		if !ok {
			return nil
		}
		origin, done, err := addressOf(part.First), uint64(0), error(unix.EAGAIN)
		var at image.AddressRange
		if s.settled() {
			at, err = s.addresses.locate(origin), unix.ENOENT
			at.End = min(at.End, at.Start+min(most, part.Pages*pageSize))
		}
		if at.Bytes() > 0 {
			done, err = s.file.Copy(at.Start, content[origin-addressOf(r.First):][:at.Bytes()])
		}
		switch {
		case err == nil:
		case errors.Is(err, unix.EEXIST): // an earlier agent has placed it
			done = pageSize
		case errors.Is(err, unix.ESRCH): // the process has exited or executed another program
			clear(s.missing)
			return nil
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOENT) && s.file.Changing():
			if err := p.catchUpLocked(s, refused); err != nil {
				return err
			}
			refused++
		case errors.Is(err, unix.ENOENT) && at.Bytes() > pageSize:
			most = at.Bytes() / pageSize / 2 * pageSize
		case errors.Is(err, unix.ENOENT): // MADV_DONTFORK has left it out of a child
			done = pageSize
		default:
			return fmt.Errorf("placing the page at %#x: %w", at.Start, err)
		}
		s.missing.Remove(pagesAt(origin, done))
	}
}

// resolveLocked answers the faults on pages that are not missing, which hold nothing or have just arrived.
func (p *Pager) resolveLocked(s *space) error {
	for i, refused := 0, 0; i < len(s.waiting); {
		addr, err := s.waiting[i], error(unix.EAGAIN)
		if s.settled() {
			if _, lacks := s.lacks(addr); lacks {
				i++
				continue
			}
			err = s.file.Zero(addr)
		}
		if errors.Is(err, unix.EAGAIN) {
			if err := p.catchUpLocked(s, refused); err != nil {
				return err
			}
			i, refused = 0, refused+1
			continue
		}
		if err != nil {
			_ = s.file.Wake(image.AddressRange{Start: addr, End: addr + pageSize}) // it faults again if it has to
		}
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	return nil
}
