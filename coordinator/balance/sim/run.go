package main

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/balance"
)

// A choice is a process, by its number, and where it is to go.
type choice struct {
	pid int
	to  string
}

// A strategy chooses moves after each measurement.
type strategy func(w balance.World) []choice

func nothing(balance.World) []choice { return nil }

// greedy pairs the busiest hosts, if they are over the threshold, with the idlest, and moves what makes each pair most even: at once,
// whatever that costs. It has the sense to leave hosts alone that are in a migration, and processes that have been refused.
func greedy(w balance.World) (all []choice) {
	busy, refused := make(map[string]bool), make(map[int]bool)
	for _, m := range slices.Backward(w.Moves) {
		if m.Ended.IsZero() {
			busy[m.From], busy[m.To] = true, true
		} else if !m.Arrived {
			refused[m.PID] = true
		}
	}
	hosts := slices.DeleteFunc(slices.Clone(w.Load.Hosts), func(h api.HostLoad) bool { return busy[h.Name] })
	slices.SortStableFunc(hosts, func(a, b api.HostLoad) int { return cmp.Compare(b.CPULoad(), a.CPULoad()) })
	for i := 0; i < len(hosts)/2 && hosts[i].CPULoad() > w.Settings.CPUThreshold; i++ {
		from, to := &hosts[i], &hosts[len(hosts)-1-i]
		best, lowest := 0, from.CPULoad()
		for _, t := range from.Trees {
			higher := max(from.CPULoad()-t.Wanted()/float64(from.CPUs), to.CPULoad()+t.Wanted()/float64(to.CPUs))
			if higher < lowest && t.ResidentBytes < to.FreeBytes && !refused[t.PID] {
				best, lowest = t.PID, higher
			}
		}
		if best != 0 {
			all = append(all, choice{best, to.Name})
		}
	}
	return all
}

func balancer() strategy {
	var b balance.Balancer
	return func(w balance.World) (all []choice) {
		b.Observe(w.Settings, w.Load)
		for _, p := range b.Propose(w).Proposals {
			if p.Waits == "" {
				all = append(all, choice{p.PID, p.To.Host})
			}
		}
		return all
	}
}

// A result is what has come of a strategy; the legend says what each is.
type result struct {
	name                         string
	settles                      bool
	settled                      time.Duration
	moves, late, again, refused  int
	copied                       float64 // bytes
	spread, peak, over, unserved float64
}

// A cluster is a scenario under one strategy. Process i has the PID i+1, and host i the name i.
type cluster struct {
	*scenario
	result
	choose strategy
	world  balance.World
	on     []int // the host of each process
	moved  []bool
	flying []flight
}

type flight struct {
	move, to int // in the world's moves, and the host
	lands    time.Time
}

var begin = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// run returns the results of nothing, greedy and the balancer.
func (s *scenario) run(settings api.Balancing, lasts time.Duration) (results []result) {
	clusters := []*cluster{s.under("nothing", nothing), s.under("greedy", greedy), s.under("balancer", balancer())}
	uses, steps := make([]use, len(s.processes)), int(lasts/s.interval)
	for at := range steps {
		for i, p := range s.processes {
			uses[i] = p.use(at)
		}
		for _, c := range clusters {
			c.world.Settings = settings
			c.measure(at, uses)
			before := c.moves
			for _, choice := range c.choose(c.world) {
				c.move(choice, uses[choice.pid-1].bytes)
			}
			if quarter := steps / 4; at >= steps-quarter {
				c.judge(1 / float64(quarter))
				c.late += c.moves - before
			}
		}
	}
	for _, c := range clusters {
		if last := len(c.world.Moves) - 1 - len(s.hosts)/100; last >= 0 {
			c.settled = c.world.Moves[last].Asked.Sub(begin)
		}
		c.settles = c.settled < lasts*3/4
		results = append(results, c.result)
	}
	return results
}

func (s *scenario) under(name string, choose strategy) *cluster {
	c := &cluster{scenario: s, result: result{name: name}, choose: choose, moved: make([]bool, len(s.processes))}
	for _, p := range s.processes {
		c.on = append(c.on, p.home)
	}
	for i, m := range s.hosts {
		c.world.Load.Hosts = append(c.world.Load.Hosts, api.HostLoad{Name: strconv.Itoa(i), CPUs: m.cpus, MemoryBytes: uint64(m.bytes)})
	}
	return c
}

// measure lets a step pass. Nothing is told to be waiting, since no strategy tells that from running.
func (c *cluster) measure(at int, uses []use) {
	load := &c.world.Load
	load.Since = begin.Add(time.Duration(at) * c.interval)
	load.At = load.Since.Add(c.interval)
	c.flying = slices.DeleteFunc(c.flying, func(f flight) bool {
		m := &c.world.Moves[f.move]
		if !f.lands.After(load.At) {
			m.Ended, m.Arrived, c.on[m.PID-1] = f.lands, true, f.to
		}
		return m.Arrived
	})
	take := func(h *api.HostLoad, u use) {
		h.Running, h.FreeBytes = h.Running+u.cpu, h.FreeBytes-min(h.FreeBytes, uint64(u.bytes))
	}
	for i, m := range c.hosts {
		h := &load.Hosts[i]
		if h.Running, h.FreeBytes, h.Trees = 0, h.MemoryBytes, h.Trees[:0]; m.own != nil {
			take(h, m.own(at))
		}
	}
	for i, u := range uses {
		if h := &load.Hosts[c.on[i]]; u != (use{}) {
			take(h, u)
			h.Trees = append(h.Trees, api.TreeLoad{PID: i + 1, Demand: api.Demand{Running: u.cpu}, ResidentBytes: uint64(u.bytes), Processes: 1, Threads: 1})
		}
	}
	for i := range load.Hosts {
		if h := &load.Hosts[i]; len(h.Trees) > api.MaxTrees { // no strategy goes by their order
			h.SortTrees()
		}
	}
}

func (c *cluster) move(choice choice, bytes float64) {
	now, i := c.world.Load.At, choice.pid-1
	m := balance.Move{From: strconv.Itoa(c.on[i]), To: choice.to, PID: choice.pid, ToPID: choice.pid, Own: true, Asked: now}
	if chance(c.seed+3, i, 0) < 0.05 {
		m.Ended = now
		c.refused++
	} else {
		const rate = 125e6 // bytes a second
		copying := 1.5 * bytes / rate * math.Pow(2, 2*chance(c.seed+4, i, c.moves)-1)
		to, _ := strconv.Atoi(choice.to) // it is one of ours
		c.flying = append(c.flying, flight{len(c.world.Moves), to, now.Add(time.Duration((1 + copying) * float64(time.Second)))})
		if c.moved[i] {
			c.again++
		}
		c.moves, c.copied, c.moved[i] = c.moves+1, c.copied+bytes, true
	}
	c.world.Moves = append(c.world.Moves, m)
}

// judge adds the present to the result's averages.
func (c *cluster) judge(weight float64) {
	var sum, squares, peak, over, wanted, unserved float64
	for i := range c.world.Load.Hosts {
		h := &c.world.Load.Hosts[i]
		load := h.CPULoad()
		sum, squares, peak = sum+load, squares+load*load, max(peak, load)
		wanted, unserved = wanted+h.Wanted(), unserved+max(0, h.Wanted()-float64(h.CPUs))
		if load > c.world.Settings.CPUThreshold {
			over++
		}
	}
	n := float64(len(c.hosts))
	c.spread += weight * math.Sqrt(max(0, squares/n-sum*sum/n/n))
	c.peak += weight * peak
	c.over += weight * over / n
	c.unserved += weight * unserved / max(wanted, 1e-9)
}
