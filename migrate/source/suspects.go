package source

import (
	"fmt"
	"time"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
)

// On kernels whose soft-dirty bits can miss writes, the ranges where that may have happened are compared in the freeze.
type suspects struct {
	watch   *dirty.Suspects // nil: the tracker is exact, or all memory is suspect
	resends int
}

// maxResends is how often suspect pages are sent again instead. A program that keeps making them suspect gains nothing by it.
const maxResends = 2

// probeSuspects explains why all memory would have to be compared on this host, or returns nil.
func probeSuspects() error {
	watch, err := dirty.WatchSuspects("")
	if err != nil {
		return fmt.Errorf("this kernel's soft-dirty bits miss some writes, so all memory is compared while the process is frozen: %w", err)
	}
	return watch.Close()
}

// watchSuspects is called when the tree is in its cgroup, before it is tracked.
func (m *Migration) watchSuspects() {
	if !m.host.losesWrites {
		return
	}
	group := m.tree.group.Dir()
	if len(m.tree.group.More) > 0 {
		group = "" // the whole host, because a perf event covers only one cgroup
	}
	var err error
	if m.suspects.watch, err = dirty.WatchSuspects(group); err != nil {
		m.memory.Suspect([]dirty.Range{dirty.Everything})
	}
}

// noteSuspects is called before each use of the trackers.
func (m *Migration) noteSuspects() {
	if m.suspects.watch != nil {
		m.memory.Suspect(m.suspects.watch.Take())
	}
}

// resendSuspects adds the suspect pages to a round if comparing them would noticeably lengthen the freeze.
func (m *Migration) resendSuspects(s *precopy.Survey) bool {
	const noticeableShare = 4
	if m.suspects.watch == nil || m.suspects.resends == maxResends || m.config.Options.Verify ||
		m.comparisonTime() <= m.config.Options.MaxDowntime/noticeableShare {
		return false
	}
	m.suspects.resends++
	m.memory.ResendSuspects(s)
	return true
}

// comparisonTime estimates how long the freeze would take to compare the suspect pages.
func (m *Migration) comparisonTime() time.Duration {
	if !m.host.losesWrites {
		return 0
	}
	return precopy.ComparisonTime(m.memory.SuspectBytes())
}

func (m *Migration) closeSuspects() {
	if m.suspects.watch != nil {
		m.host.inBackground(m.suspects.watch.Close)
		m.suspects.watch = nil
	}
}
