package precopy

import (
	"math"
	"time"
)

// A Verdict says how to go on after a round.
type Verdict int

const (
	Continue Verdict = iota // one more round
	Freeze                  // the rest fits the downtime that is allowed
	Futile                  // it does not, and more rounds will not change that
)

// Why rounds were futile.
const (
	reasonNotPaying = "more pre-copy rounds would not shorten the freeze"
	reasonFiles     = "comparing the carried files takes too long"
	reasonCompare   = "comparing the memory in which soft-dirty tracking may have missed writes takes too long"
	reasonRounds    = "the limit on pre-copy rounds (--max-rounds) was reached"
)

const (
	// Rounds pay as long as each leastGain of them leave at least a tenth less
	// to do than the best before them.
	leastGain    = 3
	gainPercent  = 90
	lengthsApart = 4
	// Also when the rest fits, a round that promises to leave less than half of
	// it is worth its while, as long as sending the rest takes a noticeable part
	// of a freeze: one in so many. One round is kept in hand, for a process that
	// writes more just then.
	noticeable = 8
	// What was sent of a round tells the speed of the stream only if it is more
	// than goes into buffers on the way.
	tellingBytes = 4 << 20
)

// A Pace is what rounds tell about how fast the process writes and how fast its
// pages travel. It knows no clock: everything is told to it.
type Pace struct {
	Allowed   time.Duration // downtime
	MaxRounds int
	Fixed     time.Duration // what a freeze costs beside its pages
	Files     time.Duration // and what finding the changes of carried files adds
	Compare   time.Duration // and comparing suspect memory

	rounds   int
	Speed    float64       // of the stream, bytes a second; 0: not known
	total    uint64        // bytes sent, all rounds
	lastSent uint64        // bytes sent in the last round
	took     time.Duration // for that
	lastTook time.Duration // by the last round
	looked   time.Time     // at the page tables
	interval time.Duration // between the last two looks; 0: there was one only
	dirty    uint64        // bytes found by the last look
	best     uint64        // least of dirty so far
	stale    int           // rounds since best was beaten
	halved   bool          // the last look found less than half of what the one before found
}

// Scanned tells that the page tables were looked at and how much had been written.
func (p *Pace) Scanned(at time.Time, dirty uint64) {
	if p.rounds > 0 {
		p.interval = at.Sub(p.looked)
		switch {
		case p.rounds == 1 || dirty*100 < p.best*gainPercent:
			p.best, p.stale = dirty, 0
		default:
			p.stale++
		}
	}
	p.halved = p.rounds > 0 && dirty < p.dirty/2
	p.looked, p.dirty = at, dirty
	p.rounds++
}

// Sent tells how long a round's pages took until they were in their place.
func (p *Pace) Sent(bytes uint64, took time.Duration) {
	p.total, p.lastSent = p.total+bytes, bytes
	p.took, p.lastTook = p.took+took, took
	switch {
	case bytes >= tellingBytes && took > 0:
		p.Speed = float64(bytes) / took.Seconds()
	case p.Speed == 0 || p.total < tellingBytes:
		if p.total > 0 && p.took > 0 {
			p.Speed = float64(p.total) / p.took.Seconds()
		}
	}
}

// AtReserve reports whether the remaining rounds should be kept for after a wait. The reserve is at most half of the limit.
func (p *Pace) AtReserve() bool {
	reserve := min(leastGain, p.MaxRounds/2)
	return reserve > 0 && p.Left() <= reserve
}

// Waited records a wait before the next round. After a wait longer than a round, the next scan does not show whether rounds pay.
func (p *Pace) Waited(d time.Duration) {
	if d > p.interval {
		p.best, p.stale = math.MaxUint64/100, 0
	}
}

// DirtyRate is how many bytes the process has written a second, pages that were
// written several times counted once.
func (p *Pace) DirtyRate() float64 {
	if p.interval <= 0 {
		return 0
	}
	return float64(p.dirty) / p.interval.Seconds()
}

// Estimate is the downtime if the process were frozen now. It is not known
// before the second look.
func (p *Pace) Estimate(now time.Time) (time.Duration, bool) {
	if p.interval <= 0 {
		return 0, false
	}
	left := p.DirtyRate() * now.Sub(p.looked).Seconds()
	if left == 0 {
		return p.Fixed + p.Files + p.Compare, true
	}
	if p.Speed == 0 {
		return 0, false
	}
	return p.Fixed + p.Files + p.Compare + time.Duration(left/p.Speed*float64(time.Second)), true
}

// Remainder is the part of an Estimate beyond Fixed. A small working set is rewritten
// many times in an interval, so it takes no longer in the freeze than in the last round.
func (p *Pace) Remainder(estimate time.Duration) time.Duration {
	if p.dirty < tellingBytes {
		return min(estimate-p.Fixed, p.lastTook+p.Files+p.Compare)
	}
	return estimate - p.Fixed
}

// Carry reports whether what no round has carried yet, so many bytes, is to cross in one more rather than in the freeze.
func (p *Pace) Carry(bytes uint64) bool {
	if bytes < tellingBytes || p.rounds >= p.MaxRounds {
		return false
	}
	return p.Speed == 0 || p.Fixed+time.Duration(float64(bytes)/p.Speed*float64(time.Second)) > p.Allowed
}

// Next says how to go on now that everything found by the last look is in its
// place, and why if there is anything to say.
func (p *Pace) Next(now time.Time) (Verdict, string) {
	left, known := p.Estimate(now)
	switch {
	case known && left <= p.Allowed && p.halved && p.stale == 0 && left-p.Fixed > left/noticeable && p.rounds+1 < p.MaxRounds:
		return Continue, ""
	// A process writes most of its pages at the beginning of an interval, and
	// then the same again: what a long interval tells about a short one is too
	// good to be true. The next interval will be as short as this one.
	case known && left <= p.Allowed && p.interval <= lengthsApart*max(now.Sub(p.looked), p.Fixed):
		return Freeze, ""
	case p.Files > p.Allowed && (p.rounds >= p.MaxRounds || p.stale >= leastGain):
		return Futile, reasonFiles
	case p.Compare > p.Allowed && (p.rounds >= p.MaxRounds || p.stale >= leastGain):
		return Futile, reasonCompare
	case p.rounds >= p.MaxRounds:
		if known && left <= p.Allowed {
			return Freeze, ""
		}
		return Futile, reasonRounds
	case p.stale >= leastGain && (!known || left > p.Allowed):
		return Futile, reasonNotPaying
	}
	return Continue, ""
}
