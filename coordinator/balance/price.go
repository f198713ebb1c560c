package balance

import (
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// Benefit and cost are in seconds of a processor.

// margin is the part of a threshold below it in which a host is not overloaded, and feels strain all the same: a move does not aim at the
// edge, over which the next ripple would carry either host.
const margin = 0.1

// strain is how many processors a host is short of. Each one more counts more, so that a move pays between two overloaded hosts that are
// unequal enough. Each move lowers the sum over all hosts by more than its cost: while loads stay as they are, moves come to an end.
func strain(s *api.Balancing, cpus int, cpu, memory float64) float64 {
	const memoryWeight = 5 // a fifth of the memory too little is as bad as twice the work
	x := max(0, cpu-(1-margin)*s.CPUThreshold)
	y := max(0, memory-(1-margin)*s.MemoryThreshold) * memoryWeight
	return float64(cpus) * (x + x*x + y + y*y)
}

// What a move costs.
const (
	costOfAny      = 30  // cold caches, and that something may go wrong
	costOfCopying  = 2   // a second: a processor at either end
	costOfDowntime = 200 // a second
)

// defaultRate is in bytes a second, until migrations have shown another: a gigabit.
const defaultRate = 125e6

// predict knows nothing of how fast a tree writes, which only a migration finds out: it takes half of the memory to be sent again.
func predict(t *api.TreeLoad, rate float64, bandwidth uint64) (copying, downtime time.Duration, cost float64) {
	rate = float64(migrate.AtMost(uint64(rate), bandwidth))
	copyS := min(1.5*float64(t.ResidentBytes)/rate, 1e9)
	downS := min(migrate.GuessDowntimeMS(t.Processes, t.Threads, t.Sockets, t.ResidentBytes)/1000, 1e9)
	return seconds(copyS), seconds(downS), costOfAny + costOfCopying*copyS + costOfDowntime*downS
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
