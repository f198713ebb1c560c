package balance

import (
	"slices"
	"time"
)

// A Move is what the balancer needs to know of a migration, whoever has asked for it.
type Move struct {
	From, To   string
	PID, ToPID int  // at either
	Own        bool // the balancer has asked for it
	Asked      time.Time
	Ended      time.Time // zero: it has not
	Queued     bool      // it has not begun either
	Arrived    bool      // it has ended at To
	Refused    bool      // or has not, for a reason that may be To's
	Rate       float64   // bytes a second that it has copied; 0: too little to tell
}

// Failures are remembered for memory, and double the cool-down so often at most.
const (
	memory        = 24 * time.Hour
	mostDoublings = 5
)

// A host is left alone when so many moves in a row have not got there: for fewer their trees may be to blame.
const refusals = 3

// The rate is the median of the last ones, and of so many at least: one odd migration is not to make all others look dear.
const leastRates, mostRates = 5, 20

// A place is where a tree is.
type place struct {
	host string
	pid  int
}

// A stay is what migrations say of the tree in a place.
type stay struct {
	since  time.Time // it has arrived, or has last failed to leave
	failed []string  // the hosts that it has not got to
	moving bool
}

// rest is how long after since it is left alone. For as long again it is not sent where it has failed to get.
func (s stay) rest(coolDown time.Duration) time.Duration {
	return coolDown << min(max(0, len(s.failed)-1), mostDoublings)
}

// after is the stay after a move that has failed.
func (s stay) after(m Move) stay {
	return stay{since: m.Ended, failed: append(s.failed, m.To), moving: s.moving}
}

// The past is what migrations mean for now.
type past struct {
	stays    map[place]stay
	changing map[string]bool // hosts whose load is not, or will not stay, as it was measured
	refusing map[string]stay // hosts that the last moves to them have not got to
	spent    int             // of the budget
	underWay int
	rate     float64 // bytes a second: the median of the last ones
}

// review goes through moves, oldest first, for a measurement that has begun and ended at these times.
func review(moves []Move, begun, now time.Time) past {
	p := past{stays: make(map[place]stay), changing: make(map[string]bool), refusing: make(map[string]stay)}
	var rates []float64
	for _, m := range moves {
		if m.Own && now.Sub(m.Asked) < time.Hour {
			p.spent++
		}
		// What somebody else has in the queue may wait for hours.
		if m.Ended.After(begun) || m.Ended.IsZero() && (m.Own || !m.Queued) {
			p.changing[m.From], p.changing[m.To] = true, true
		}
		switch from := (place{m.From, m.PID}); {
		case m.Ended.IsZero():
			p.stays[from] = stay{moving: true}
			if m.Own || !m.Queued {
				p.underWay++
			}
		case now.Sub(m.Ended) > memory:
		case m.Arrived:
			if m.Rate >= 1 {
				rates = append(rates, min(m.Rate, 1e12))
			}
			delete(p.refusing, m.To)
			delete(p.stays, from)
			p.stays[place{m.To, m.ToPID}] = stay{since: m.Ended}
		case m.Own:
			if p.stays[from] = p.stays[from].after(m); m.Refused {
				p.refusing[m.To] = p.refusing[m.To].after(m)
			}
		}
	}
	for rates = rates[max(0, len(rates)-mostRates):]; len(rates) < leastRates; {
		rates = append(rates, defaultRate)
	}
	slices.Sort(rates)
	p.rate = rates[len(rates)/2]
	return p
}

// refuses reports whether a host is left alone for the moves that have not got there.
func (p past) refuses(host string, coolDown time.Duration, now time.Time) bool {
	s := p.refusing[host]
	return len(s.failed) >= refusals && now.Sub(s.since) < s.rest(coolDown)
}
