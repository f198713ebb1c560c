package precopy

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/pageserver"
)

// The memory of oneProcess, in units that are large enough to be held back.
const unit = 2 * tellingBytes

func units(first, end uint64) image.AddressRange {
	return image.AddressRange{Start: first * unit, End: end * unit}
}

// oneProcess has anonymous memory in units 1 to 8, and a locked mapping in unit 9. survey makes one of what it has written.
func oneProcess() (m *Memory, survey func(written ...image.AddressRange) *Survey) {
	const readWrite = unix.PROT_READ | unix.PROT_WRITE
	m = New(Config{})
	p := m.processes(tracee.Tree{{}})[0]
	m.private[1] = p
	state := image.ProcessState{Space: 1, Mappings: []image.Mapping{
		{AddressRange: units(1, 9), Backing: image.BackingAnonymous, Prot: readWrite},
		{AddressRange: units(9, 10), Backing: image.BackingAnonymous, Prot: readWrite, Flags: image.FlagLocked},
	}}
	p.found.state = &state
	return m, func(written ...image.AddressRange) *Survey {
		s := &Survey{Layout: &image.Layout{Processes: []image.ProcessState{state}}}
		p.settle(s, &state, addrset.Union(written), nil, nil, nil)
		return s
	}
}

func expectRuns(t *testing.T, what string, runs []pageserver.Run, want ...image.AddressRange) {
	t.Helper()
	if want := appendRuns(nil, 1, want); !slices.Equal(runs, want) {
		t.Errorf("%s: got %v, want %v", what, runs, want)
	}
}

func TestHotPagesAreSentLast(t *testing.T) {
	m, survey := oneProcess()
	m.HoldHot(survey(units(1, 3)), true)
	s := survey(units(1, 2), units(5, 7))
	if held := m.HoldHot(s, true); held != unit {
		t.Errorf("%d bytes are held", held)
	}
	expectRuns(t, "with cold pages", s.Runs, units(5, 7))
	s = survey(units(5, 6))
	m.HoldHot(s, true)
	expectRuns(t, "with hot pages alone", s.Runs, units(1, 2), units(5, 6))
	if n := m.PendingBytes(); n != 0 {
		t.Errorf("%d bytes are pending", n)
	}
}

func TestWithhold(t *testing.T) {
	m, survey := oneProcess()
	s := survey(units(1, 3), units(9, 10))
	m.Withhold(s, nil, false)
	expectRuns(t, "sent at first", s.Runs, units(9, 10))
	expectRuns(t, "dropped at first", s.Drops, units(1, 3))
	s = survey(units(2, 4))
	m.Withhold(s, nil, false)
	expectRuns(t, "dropped next", s.Drops, units(3, 4))
	s = survey(units(4, 5))
	m.Withhold(s, map[int]addrset.Set{m.private[1].PID: {units(1, 2)}}, true)
	expectRuns(t, "sent in the freeze", s.Runs, units(1, 2))
	if missing := slices.Collect(m.Missing()[1].All()); !slices.Equal(missing, []pageserver.Range{pagesOf(units(2, 5))}) {
		t.Errorf("%v is missing", missing)
	}
}

func TestSuspectPages(t *testing.T) {
	m, survey := oneProcess()
	survey(units(1, 4))
	m.Suspect([]image.AddressRange{units(3, 6)})
	if n := m.SuspectBytes(); n != unit {
		t.Errorf("%d bytes are suspect, want the %d that were sent", n, unit)
	}
	s := survey(units(8, 9))
	m.ResendSuspects(s)
	expectRuns(t, "resent", s.Runs, units(3, 4), units(8, 9))
	if n := m.SuspectBytes(); n != 0 {
		t.Errorf("%d bytes are still suspect", n)
	}
}

func TestDiverging(t *testing.T) {
	now := time.Unix(1000, 0)
	p := Pace{Allowed: 50 * time.Millisecond, Fixed: 30 * time.Millisecond, MaxRounds: 30}
	p.Scanned(now, 100<<20)
	p.Sent(100<<20, time.Second)
	for written, want := range map[uint64]bool{90 << 20: true, 40 << 20: false, 1 << 20: false} {
		if p.Diverging(written) != want {
			t.Errorf("%d bytes after 100 MiB: diverging is %t", written, !want)
		}
	}
	p.Scanned(now.Add(time.Second), 0)
	p.Compare = time.Second
	if estimate, _ := p.Estimate(now.Add(time.Second)); estimate != p.Fixed+p.Compare {
		t.Errorf("the estimate of %v leaves out the comparison", estimate)
	}
	var steps []int
	for level := 0; level < 99; {
		level = NextThrottle(level, 99)
		steps = append(steps, level)
	}
	if !slices.Equal(steps, []int{50, 75, 88, 94, 97, 99}) || NextThrottle(50, 60) != 60 {
		t.Errorf("the throttle's steps are %v", steps)
	}
}
