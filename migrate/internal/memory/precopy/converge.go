package precopy

import "time"

// Fits reports whether sending so many bytes in the freeze would keep it within the allowed downtime.
// Pages always get a quarter of that: no number of rounds shortens the other costs.
func (p *Pace) Fits(bytes uint64) bool {
	budget := max(p.Allowed-p.Fixed-p.Files-p.Compare, p.Allowed/4)
	return p.Speed == 0 || time.Duration(float64(bytes)/p.Speed*float64(time.Second)) <= budget
}

// Diverging reports whether the process has written so many bytes during the last
// round that rounds alone will not make the remainder fit.
func (p *Pace) Diverging(written uint64) bool {
	return p.rounds > 0 && written > p.lastSent/2 && !p.Fits(written)
}

// Changed says that the next rounds will work under better conditions than the earlier ones.
func (p *Pace) Changed() { p.stale = 0 }

// Left returns how many more rounds are allowed.
func (p *Pace) Left() int { return p.MaxRounds - p.rounds }

// NextThrottle returns the step after a throttle, in percent: each halves the time for which the process runs.
func NextThrottle(percent, limit int) int { return min(100-(100-percent)/2, limit) }
