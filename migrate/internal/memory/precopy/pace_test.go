package precopy

import (
	"testing"
	"time"
)

// A simulation of rounds: a process that writes to its memory at a rate, up to
// a working set, and a stream of some speed.
type simulation struct {
	resident, working uint64  // bytes
	rate              float64 // bytes a second
	speed             float64
	overhead          time.Duration // of a round
}

// run makes rounds until a verdict other than one more, and returns that, the
// number of rounds and what a freeze would then really have cost.
func (s simulation) run(p Pace) (Verdict, int, time.Duration) {
	now := time.Unix(1000, 0)
	written := func(d time.Duration) uint64 {
		return min(s.working, uint64(s.rate*d.Seconds()))
	}
	dirty := s.resident
	for n := 1; ; n++ {
		looked := now
		p.Scanned(looked, dirty)
		took := time.Duration(float64(dirty)/s.speed*float64(time.Second)) + s.overhead
		p.Sent(dirty, took)
		now = now.Add(took)
		dirty = written(now.Sub(looked))
		if v, _ := p.Next(now); v != Continue {
			return v, n, p.Fixed + time.Duration(float64(dirty)/s.speed*float64(time.Second))
		}
	}
}

// The process has outrun the rounds before the wait. Only a long wait earns it new ones, and never beyond the limit.
func TestRoundsAfterWait(t *testing.T) {
	for _, c := range []struct {
		wait         time.Duration
		limit, after int
	}{{time.Millisecond, 30, 1}, {time.Minute, 30, 1 + leastGain}, {time.Minute, 7, 3}, {time.Minute, 2, 1}} {
		p, now := Pace{Allowed: 50 * time.Millisecond, MaxRounds: c.limit}, time.Unix(1000, 0)
		round := func() Verdict {
			p.Scanned(now, 1<<30)
			p.Sent(1<<30, time.Second)
			now = now.Add(time.Second)
			v, _ := p.Next(now)
			return v
		}
		for !p.AtReserve() && round() == Continue {
		}
		before := p.rounds
		p.Waited(c.wait)
		for now = now.Add(c.wait); round() == Continue; {
		}
		if p.rounds-before != c.after || p.rounds > c.limit {
			t.Errorf("%+v: %d rounds before the wait, %d in all", c, before, p.rounds)
		}
	}
}

func TestPace(t *testing.T) {
	const ms, mib, gib = time.Millisecond, 1 << 20, 1 << 30
	for name, test := range map[string]struct {
		s      simulation
		want   Verdict
		rounds int // at most
	}{
		"idle":                   {simulation{gib, 0, 0, gib, ms}, Freeze, 3},
		"slow writer":            {simulation{gib, gib, 10 * mib, gib, ms}, Freeze, 6},
		"half as fast as stream": {simulation{gib, gib, gib / 2, gib, ms}, Freeze, 10},
		"small working set":      {simulation{gib, 8 * mib, 4 * gib, gib, ms}, Freeze, 6},
		"too fast":               {simulation{gib, gib, 4 * gib, gib, ms}, Futile, 6},
		"large working set":      {simulation{gib, 256 * mib, 4 * gib, gib, ms}, Futile, 8},
		"tiny":                   {simulation{mib, mib / 4, mib, gib, ms}, Freeze, 4},
	} {
		t.Run(name, func(t *testing.T) {
			v, rounds, cost := test.s.run(Pace{Allowed: 50 * ms, MaxRounds: 30, Fixed: 5 * ms})
			if v != test.want || rounds > test.rounds {
				t.Errorf("verdict %v after %d rounds instead of %v after at most %d", v, rounds, test.want, test.rounds)
			}
			if v == Freeze && cost > 50*ms {
				t.Errorf("freezing would have cost %v", cost)
			}
		})
	}
}

func TestPaceLimits(t *testing.T) {
	p := Pace{Allowed: 50 * time.Millisecond, MaxRounds: 2, Fixed: 5 * time.Millisecond}
	if v, n, _ := (simulation{1 << 30, 1 << 30, 1 << 29, 1 << 30, 0}).run(p); v != Futile || n != 2 {
		t.Errorf("verdict %v after %d rounds, 2 are allowed", v, n)
	}
	p.MaxRounds = 1
	if v, n, _ := (simulation{1 << 30, 0, 0, 1 << 30, 0}).run(p); v != Futile || n != 1 {
		t.Errorf("verdict %v after %d rounds, 1 is allowed", v, n)
	}
	// What a freeze costs in any case may be more than is allowed.
	p = Pace{Allowed: time.Millisecond, MaxRounds: 30, Fixed: 5 * time.Millisecond}
	if v, n, _ := (simulation{1 << 30, 0, 0, 1 << 30, time.Millisecond}).run(p); v != Futile || n > 5 {
		t.Errorf("verdict %v after %d rounds", v, n)
	}
}

// That the rest fits is not enough while the next round leaves less than half of it.
func TestPaceHalves(t *testing.T) {
	const ms, gib = time.Millisecond, 1 << 30
	s := simulation{gib, gib, gib / 10, gib, ms}
	p := Pace{Allowed: 50 * ms, MaxRounds: 30, Fixed: 5 * ms}
	if v, n, cost := s.run(p); v != Freeze || cost > p.Fixed+ms || n > 6 {
		t.Errorf("verdict %v after %d rounds: frozen then, it would stand still for %v", v, n, cost)
	}
	// The limit on rounds holds all the same.
	for most := 3; most < 6; most++ {
		p.MaxRounds = most
		if v, n, _ := s.run(p); v != Freeze || n > most {
			t.Errorf("verdict %v after %d rounds, %d are allowed", v, n, most)
		}
	}
}

// Files that have to be compared in the freeze count toward the estimate.
func TestPaceIncludesFiles(t *testing.T) {
	p, now := Pace{Allowed: 50 * time.Millisecond, MaxRounds: 2, Fixed: 5 * time.Millisecond, Files: time.Second}, time.Unix(10, 0)
	p.Scanned(now.Add(-time.Second), 0)
	p.Scanned(now, 0)
	estimate, _ := p.Estimate(now)
	if Verdict, why := p.Next(now); estimate != 1005*time.Millisecond || Verdict != Futile || why != reasonFiles {
		t.Errorf("estimate %v, verdict %v: %s", estimate, Verdict, why)
	}
}
