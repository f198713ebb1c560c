package source

import (
	"cmp"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/pageserver"
)

// convergence is what a migration does about a process that writes faster than its pages are sent:
//
//	--auto-converge    throttle it further, hold back its hottest pages, and send deltas
//	--mode hybrid      leave the rest to post-copy, once any throttle is at its limit
//	--mode post-copy   do that from the start
type convergence struct {
	lazy    bool // pages that can arrive after the thaw are withheld
	holding int  // consecutive rounds that have held back hot pages

	willWait  bool // the rounds are followed by the wait for permission to freeze
	exhausted bool // no round is left for after that wait
}

const (
	deltaCacheBytes = 64 << 20
	// maxHolding is how many rounds in a row may hold back hot pages.
	maxHolding = 2
	// typicalFreeze is the cost of a freeze without any pages, up to the thaw.
	typicalFreeze = 30 * time.Millisecond
)

// startConverging prepares the options that are in use, and returns the cache for deltas or nil.
func (m *Migration) startConverging() *pageserver.DeltaCache {
	o := &m.config.Options
	if m.config.Checkpoint {
		o.AutoConverge = false
	}
	m.converge.lazy = m.server != nil && o.Mode == migrate.ModePostCopy
	if o.AutoConverge || m.server != nil { // these promise to meet the target, so they need a margin
		m.gauges.mu.Lock()
		m.gauges.pace.Fixed = max(m.gauges.pace.Fixed, min(typicalFreeze, o.MaxDowntime*3/5))
		m.gauges.mu.Unlock()
	}
	if o.AutoConverge {
		m.memory.Deltas = pageserver.NewDeltaCache(deltaCacheBytes, m.memory.IsPrivate)
	}
	return m.memory.Deltas
}

// schedule decides which pages of a survey round n sends. The trackers were asked at the given time.
func (m *Migration) schedule(s *precopy.Survey, n uint32, at time.Time) {
	c, o, written := &m.converge, &m.config.Options, s.Pages()*image.PageSize
	m.gauges.mu.Lock()
	pace := m.gauges.pace
	m.gauges.mu.Unlock()
	changed := !c.lazy && pace.Diverging(written) && m.escalate()
	resent := m.resendSuspects(s)
	switch {
	case c.lazy:
		m.memory.Withhold(s, nil, false)
		c.holding, written = 0, s.Pages()*image.PageSize
	case o.AutoConverge && n > 0:
		if m.memory.HoldHot(s, !resent && c.holding < maxHolding && pace.Left() > 2) > 0 {
			c.holding++
		} else {
			c.holding = 0
		}
	default:
		m.memory.SendAll(s)
	}
	compare := m.comparisonTime()
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.pace.Scanned(at, written)
	m.gauges.sharedMemory = m.memory.SharedComparisonTime()
	if m.gauges.pace.Compare = compare; changed || resent {
		m.gauges.pace.Changed()
	}
}

// escalate takes the next measure that the options allow, and reports whether there was one.
func (m *Migration) escalate() bool {
	o := &m.config.Options
	limit := cmp.Or(o.MaxThrottle, migrate.DefaultMaxThrottle)
	if now := m.tree.throttle.level(); o.AutoConverge && now < limit && !m.tree.throttle.failed.Load() {
		m.tree.throttleTo(precopy.NextThrottle(now, limit))
		return true
	}
	return m.switchToPostCopy()
}

func (m *Migration) switchToPostCopy() bool {
	if m.server == nil || m.converge.lazy {
		return false
	}
	m.converge.lazy = true
	return true
}

// reconsider corrects the verdict after a round for what the options can still do.
func (m *Migration) reconsider(verdict precopy.Verdict) precopy.Verdict {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	left := m.gauges.pace.Left()
	switch {
	case m.converge.holding > 0 && left > 0:
		return precopy.Continue
	case verdict != precopy.Futile || !m.switchToPostCopy():
		return verdict
	case left > 0:
		m.gauges.pace.Changed()
		return precopy.Continue
	}
	return precopy.Freeze
}
