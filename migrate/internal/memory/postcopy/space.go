package postcopy

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A space is an address space that lacks pages: that of a migrated process, or a copy that fork has made of one.
type space struct {
	id        pageserver.SpaceID // at the source
	slot      int                // of its userfaultfd in the keeper
	file      *uffd.File         // nil during a replay
	addresses addressMap
	missing   pageserver.PageSet // by origin
	waiting   []uint64           // addresses of unresolved faults
	batch     batch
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

// catchUpLocked reads messages until no event is outstanding, and applies the events.
// Their callers stay held until [Pager.unlock], so they cannot keep pages from being placed.
func (p *Pager) catchUpLocked(s *space) error {
	for changing := true; changing; changing = s.file.Changing() {
		if p.stopping.Load() {
			return errStopped
		}
		if !s.file.Readable() { // a thread has not queued its event yet, or has not run since it was read
			yield()
		} else if err := p.readLocked(s); err != nil {
			return p.loseLocked(err)
		}
	}
	if len(s.batch.events) == 0 {
		s.batch = batch{}
		return nil
	}
	s.batch.inherited = s.batch.findInherited()
	end := record{op: opHeldBatch, slot: s.slot, data: s.batch.inherited}
	if !allHeld(s.batch.events, s.batch.held) {
		s.batch.unheld, end.op = true, opUnheldBatch
	}
	var parents []caller // the held threads include those that wait for another space's event
	for _, c := range s.batch.held {
		if pid := c.awaitChild(); pid > 0 {
			p.keeper.guard(pid)
			if !c.inspect() {
				parents = append(parents, c)
			}
		}
	}
	err := p.noteWipedLocked(s, parents)
	if err == nil {
		err = p.keeper.append(end)
	}
	if err != nil {
		return p.loseLocked(fmt.Errorf("logging a change of the address space: %w", err))
	}
	children := s.applyBatch()
	for _, child := range children {
		p.addLocked(child)
	}
	if len(children) > 0 {
		p.keeper.anchor(p.spaces)
	}
	return nil
}

// readLocked holds the callers of queued events, and then reads from the userfaultfd once.
func (p *Pager) readLocked(s *space) error {
	if s.file.Changing() {
		pids, _ := p.groupsLocked().Processes() // allHeld notices a missed caller
		pids = append(pids, p.keeper.guarded()...)
		slices.Sort(pids)
		known := len(s.batch.held)
		s.batch.held = p.holder.holdCallers(s.batch.held, slices.Compact(pids))
		for i := known; i < len(s.batch.held); i++ {
			if c := &s.batch.held[i]; c.forks() {
				if err := c.noteWiped(); err != nil {
					return err
				}
			}
		}
	}
	messages, err := p.messagesLocked(s)
	if err != nil {
		return err
	}
	s.collect(messages)
	return p.openLocked(s.batch.children...)
}

// openLocked gives spaces their userfaultfds, unless they have them.
func (p *Pager) openLocked(spaces ...*space) (err error) {
	for _, s := range spaces {
		if s.file != nil {
			continue
		}
		fd := s.slot
		if !p.unkept {
			if fd, err = p.keeper.duplicate(s.slot); err != nil {
				return fmt.Errorf("duplicating a userfaultfd of the %s helper process: %w", KeeperName, err)
			}
		}
		s.file = uffd.New(fd)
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
	buf := make([]byte, uffd.MessageBytes)
	n, err := unix.Read(s.file.FD(), buf)
	if errors.Is(err, unix.EAGAIN) {
		return nil, nil
	}
	return buf[:max(n, 0)], err
}

// fillLocked places those pages of a range that a space lacks.
func (p *Pager) fillLocked(s *space, r pageserver.Range, content []byte) error {
	most := r.Pages * pageSize // one call cannot span two mappings
	for {
		part, ok := firstWithin(s.missing, r)
		if !ok {
			return nil
		}
		origin, done, err := addressOf(part.First), uint64(0), error(unix.ENOENT)
		at := s.addresses.locate(origin)
		at.End = min(at.End, at.Start+min(most, part.Pages*pageSize))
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
			if err := p.catchUpLocked(s); err != nil {
				return err
			}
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
	for i := 0; i < len(s.waiting); {
		addr := s.waiting[i]
		if _, lacks := s.lacks(addr); lacks {
			i++
			continue
		}
		err := s.file.Zero(addr)
		if errors.Is(err, unix.EAGAIN) {
			if err := p.catchUpLocked(s); err != nil {
				return err
			}
			i = 0
			continue
		}
		if err != nil {
			_ = s.file.Wake(image.AddressRange{Start: addr, End: addr + pageSize}) // it faults again if it has to
		}
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	return nil
}
