package postcopy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Config locates what a [Pager] leaves for the next agent.
type Config struct {
	StateFile   string        // must not outlive the boot
	Group       freezer.Group // of the migrated processes
	KeeperGroup freezer.Group // outside the agent's and Group
	// WorkloadGroups take the place of Group if managers own the processes' cgroups. Recover does not need them.
	WorkloadGroups []string
}

// state is the content of Config.StateFile.
type state struct {
	Keeper keeperID          `json:"keeper"`
	Result *migrate.PostCopy `json:"result,omitempty"` // nil until post-copy is over
	Groups []string          `json:"groups,omitempty"` // Config.WorkloadGroups
}

// groupsLocked returns the cgroups of the migrated processes.
func (p *Pager) groupsLocked() freezer.Set {
	if dirs := p.state.Groups; len(dirs) > 0 {
		return freezer.SetAt(dirs[0], dirs[1:]...)
	}
	return freezer.Set{Group: p.config.Group}
}

// A Pager supplies the missing pages of one migration on the destination.
type Pager struct {
	config   Config
	stopping atomic.Bool // gets a holder of mu out of its loop
	over     chan struct{}
	wake     chan struct{} // there may be something to request
	watchers sync.WaitGroup

	mu       sync.Mutex
	state    state
	keeper   *keeper // nil before Arm and after the end
	unkept   bool    // the keeper has died, so messages are read directly
	spaces   []*space
	holder   holder
	thawed   time.Time // zero before Start
	received migrate.PostCopy
	fetcher  *fetcher // of the current connection, or nil
}

var errStopped = errors.New("post-copy has ended")

// unlock releases the threads that catchUpLocked has held, and then the lock.
func (p *Pager) unlock() {
	p.holder.release()
	p.mu.Unlock()
}

// New returns a Pager that waits for Arm.
func New(c Config) *Pager {
	return &Pager{config: c, state: state{Groups: c.WorkloadGroups}, over: make(chan struct{}), wake: make(chan struct{}, 1)}
}

// A Process is a stopped process whose regions are registered with a userfaultfd that has [uffd.Events].
type Process struct {
	PID     int
	Space   pageserver.SpaceID
	File    *uffd.File
	Regions []image.AddressRange // in order
}

// Arm starts to answer faults. It takes over the files and the page sets. Without processes, post-copy is over at once.
func (p *Pager) Arm(processes []Process, missing Missing) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.armLocked(processes, missing)
	if err != nil {
		for _, process := range processes {
			_ = process.File.Close() // the processes never run
		}
	}
	return err
}

func (p *Pager) armLocked(processes []Process, missing Missing) error {
	if p.stopping.Load() {
		return errStopped
	}
	if len(processes) == 0 {
		p.endLocked("")
		return nil
	}
	var pids, fds []int
	for _, process := range processes {
		pids, fds = append(pids, process.PID), append(fds, process.File.FD())
	}
	k, first, err := startKeeper(p.config.KeeperGroup.Dir(), pids, fds)
	if err != nil {
		return fmt.Errorf("starting the %s helper process: %w", KeeperName, err)
	}
	p.keeper, p.state.Keeper = k, k.id
	errs := []error{p.saveLocked(), k.append(record{op: opMissing, data: missing.Encode()})}
	spaces := make([]*space, len(processes))
	for i, process := range processes {
		regions := make([]pageserver.Range, len(process.Regions))
		for j, r := range process.Regions {
			regions[j] = pagesAt(r.Start, r.Bytes())
		}
		spaces[i] = newSpace(process.Space, first+i, regions, missing)
		spaces[i].file = process.File
		errs = append(errs, k.append(record{op: opSpace, slot: first + i, data: encodeRanges(process.Space, regions)}))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for _, s := range spaces {
		p.addLocked(s)
	}
	k.anchor(spaces)
	return nil
}

func newSpace(id pageserver.SpaceID, slot int, regions []pageserver.Range, missing Missing) *space {
	s := &space{id: id, slot: slot, missing: missing.of(id)}
	for _, r := range regions {
		start := addressOf(r.First)
		s.addresses.live = append(s.addresses.live, extent{AddressRange: image.AddressRange{Start: start, End: start + r.Pages*pageSize}, origin: start})
	}
	return s
}

// saveLocked replaces the state file. It is not synced: it goes with the boot, as the processes do.
func (p *Pager) saveLocked() error {
	data, err := json.Marshal(p.state)
	if err == nil {
		err = os.WriteFile(p.config.StateFile+".new", data, 0o600)
	}
	if err == nil {
		err = os.Rename(p.config.StateFile+".new", p.config.StateFile)
	}
	if err != nil {
		return fmt.Errorf("saving the state of post-copy: %w", err)
	}
	return nil
}

// Recover continues the Pager of an earlier agent. If that was never armed, no page is missing.
func Recover(c Config) (*Pager, error) {
	p := New(c)
	p.mu.Lock()
	defer p.unlock()
	data, err := os.ReadFile(c.StateFile)
	if errors.Is(err, fs.ErrNotExist) {
		p.endLocked("")
		return p, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &p.state)
	}
	if err == nil {
		p.keeper, err = findKeeper(p.state.Keeper)
	}
	switch result := p.state.Result; {
	case err != nil && !errors.Is(err, errNoKeeper):
		return nil, fmt.Errorf("recovering post-copy: %w", err)
	case result != nil:
		p.received = *result
		p.endLocked(result.Lost)
	case err != nil:
		_ = p.loseLocked(fmt.Errorf("%w while no agent was running", err))
	default:
		p.thawed = time.Now()
		if err := p.replayLocked(); err != nil {
			_ = p.loseLocked(fmt.Errorf("recovering post-copy: %w", err))
		}
	}
	return p, nil
}

// replayLocked rebuilds the spaces from the keeper's log.
func (p *Pager) replayLocked() error {
	log, err := p.keeper.history()
	var missing Missing
	spaces := make(map[int]*space)
	for err == nil && len(log) > 0 {
		var r record
		var runs []pageserver.Run
		if r, log, err = decodeRecord(log); err == nil && (r.op == opSpace || r.op == opPlaced || r.op == opWiped) {
			var pages uint64
			if runs, pages, err = decodeRanges(r.data); r.op == opPlaced {
				p.received.Pages += pages
			}
		}
		switch {
		case err != nil:
		case r.op == opMissing:
			missing, err = DecodeMissing(r.data)
		case r.op == opSpace && len(runs) > 0 && missing != nil:
			regions := make([]pageserver.Range, len(runs))
			for i := range runs {
				regions[i] = runs[i].Range
			}
			spaces[r.slot] = newSpace(runs[0].Space, r.slot, regions, missing)
		case r.op == opPlaced:
			for _, s := range spaces {
				for _, run := range runs {
					if s.id == run.Space {
						s.missing.Remove(run.Range)
					}
				}
			}
		case r.op == opWiped && spaces[r.slot] != nil:
			for _, run := range runs {
				spaces[r.slot].batch.wiped = append(spaces[r.slot].batch.wiped, run.Range)
			}
		case r.op == opClose:
			delete(spaces, r.slot)
		case r.op == opRead && spaces[r.slot] != nil:
			spaces[r.slot].collect(r.data)
		case (r.op == opHeldBatch || r.op == opUnheldBatch) && spaces[r.slot] != nil:
			spaces[r.slot].batch.unheld, spaces[r.slot].batch.inherited = r.op == opUnheldBatch, r.data
			for _, child := range spaces[r.slot].applyBatch() {
				spaces[child.slot] = child
			}
		}
	}
	if err != nil {
		return err
	}
	for _, s := range spaces {
		if err := p.openLocked(s); err != nil {
			return err
		}
		p.addLocked(s)
		if err := p.openLocked(s.batch.children...); err != nil {
			return err
		}
		if err := p.catchUpLocked(s); err != nil {
			return err
		}
		// The faults that the earlier agent had read are reported again.
		if err := s.file.Wake(image.AddressRange{Start: 64 << 10, End: 1<<47 - pageSize}); err != nil {
			for _, e := range s.addresses.live {
				_ = s.file.Wake(e.AddressRange) // vm.mmap_min_addr is higher; completion wakes any others
			}
		}
	}
	p.keeper.anchor(p.spaces)
	return p.advanceLocked()
}

// addLocked starts to watch a space.
func (p *Pager) addLocked(s *space) {
	p.spaces = append(p.spaces, s)
	p.watchers.Go(func() {
		s.file.Watch(func() {
			for more := true; more; {
				p.mu.Lock()
				more = !p.stopping.Load() && slices.Contains(p.spaces, s) && s.file.Readable() && p.catchUpLocked(s) == nil && p.advanceLocked() == nil
				p.unlock()
			}
		})
	})
}

// advanceLocked resolves faults, releases complete spaces, and ends post-copy with the last one.
func (p *Pager) advanceLocked() error {
	for i := 0; i < len(p.spaces); i++ {
		s := p.spaces[i]
		if err := p.resolveLocked(s); err != nil {
			return err
		}
		// A fork that is still to be reported may have copied pages that were unmapped since.
		if len(s.missing) == 0 && s.file.Changing() {
			if err := p.catchUpLocked(s); err != nil {
				return err
			}
		}
		if len(s.missing) == 0 {
			if !p.unkept {
				_, _ = p.keeper.call(opClose, s.slot) // the next read notices a failure
			}
			p.watchers.Go(func() { _ = s.file.Close() }) // waits for its watcher, which may wait for the lock
			p.spaces = slices.Delete(p.spaces, i, i+1)
			p.keeper.anchor(p.spaces)
			i--
		}
	}
	if len(p.spaces) == 0 {
		p.endLocked("")
	}
	p.notify()
	return nil
}

func (p *Pager) notify() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Start says that the processes run. From then on all pages are fetched, not only those that fault.
func (p *Pager) Start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.thawed.IsZero() {
		p.thawed = time.Now()
	}
	p.notify()
}

// Over is closed when no page is missing or the processes have been killed.
func (p *Pager) Over() <-chan struct{} { return p.over }

// Status returns the progress or the outcome.
func (p *Pager) Status() migrate.PostCopy {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.statusLocked()
}

func (p *Pager) statusLocked() migrate.PostCopy {
	if p.state.Result != nil {
		return *p.state.Result
	}
	status, most := p.received, make(map[pageserver.SpaceID]uint64)
	for _, s := range p.spaces {
		most[s.id] = max(most[s.id], s.missing.Len())
	}
	for _, n := range most {
		status.MissingPages += n
	}
	if p.fetcher != nil {
		status.WireBytes += p.fetcher.receiver.Progress().Total.WireBytes
	}
	if !p.thawed.IsZero() {
		status.MS = migrate.Milliseconds(time.Since(p.thawed))
	}
	status.Bytes, status.Disconnected = status.Pages*pageSize, p.fetcher == nil
	return status
}

// Abandon kills the processes if they still lack pages.
func (p *Pager) Abandon(why error) {
	p.stopping.Store(true)
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.loseLocked(why)
}

// loseLocked kills the processes, unless post-copy is over, and returns why.
func (p *Pager) loseLocked(why error) error {
	var lost string
	if n := p.statusLocked().MissingPages; n > 0 {
		lost = fmt.Sprintf("the process was killed because %d of its pages can never arrive: %v", n, why)
	} else if p.state.Keeper.PID != 0 {
		lost = fmt.Sprintf("the process was killed during post-copy: %v", why)
	}
	p.endLocked(lost)
	return why
}

// endLocked records the outcome and releases the userfaultfds. If lost is set, it kills the processes first.
func (p *Pager) endLocked(lost string) {
	select {
	case <-p.over:
		return
	default:
	}
	p.stopping.Store(true)
	defer close(p.over)
	if p.state.Result == nil {
		result := p.statusLocked()
		result.Lost, result.Disconnected = lost, false
		p.state.Result = &result
	}
	if p.state.Keeper.PID == 0 {
		return
	}
	// Without the record, the next agent needs the keeper's log to learn the outcome.
	// Without the kill, the keeper has to keep the threads waiting.
	done := p.saveLocked() == nil
	if lost != "" {
		if p.keeper != nil {
			p.keeper.trip()
		}
		done = p.groupsLocked().Kill() == nil
	}
	if done && p.keeper != nil {
		p.keeper.stop()
		p.keeper = nil
	}
	p.closeSpacesLocked()
}

func (p *Pager) closeSpacesLocked() {
	for _, s := range p.spaces {
		for _, s := range append(s.batch.children, s) {
			if s.file != nil {
				p.watchers.Go(func() { _ = s.file.Close() })
			}
		}
	}
	p.spaces = nil
}

// Close lets go of the Pager and leaves the keeper to the next agent.
func (p *Pager) Close() {
	p.stopping.Store(true)
	p.mu.Lock()
	p.closeSpacesLocked()
	if p.fetcher != nil {
		p.fetcher.cancel(errStopped)
	}
	if p.keeper != nil {
		p.keeper.close()
		p.keeper = nil
	}
	p.mu.Unlock()
	p.watchers.Wait()
}

// Remove abandons the Pager and removes all that it has left.
func (p *Pager) Remove(why error) error {
	p.Abandon(why)
	p.mu.Lock()
	if p.keeper != nil && p.state.Result.Lost == "" { // the outcome could not be saved
		p.keeper.stop()
		p.keeper = nil
	}
	p.mu.Unlock()
	p.Close()
	_ = os.Remove(p.config.KeeperGroup.Dir()) // or a sweep does
	if err := os.Remove(p.config.StateFile); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
