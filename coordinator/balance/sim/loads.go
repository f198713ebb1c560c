package main

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// A scenario is hosts, and what is wanted of them.
type scenario struct {
	name      string
	seed      uint64
	interval  time.Duration // of a step
	hosts     []machine
	processes []process
}

// use is processors that are wanted, and memory.
type use struct{ cpu, bytes float64 }

type machine struct {
	cpus  int
	bytes float64
	own   func(step int) use // what is of no process that could move; may be nil
}

type process struct {
	home int // the host that it begins on
	use  func(step int) use
}

// chance is a number from 0 to 1 that depends on nothing but the arguments, so that all strategies meet the same.
func chance(seed uint64, a, b int) float64 {
	var source rand.PCG
	source.Seed(seed+uint64(a)*0x9e3779b97f4a7c15, uint64(b)*0xbf58476d1ce4e5b9)
	return float64(source.Uint64()>>11) / (1 << 53)
}

const step = 10 * time.Second

func generated(hosts, processes int, seed uint64) []*scenario {
	uneven := func(r *rand.Rand, _ int) float64 { return math.Exp(r.NormFloat64() / 2) }
	alike := func(*rand.Rand, int) float64 { return 1 }
	steady := func(int, int) float64 { return 1 }
	return []*scenario{
		generate("uneven: steady demand, badly placed", hosts, processes, seed, 0.6, uneven, steady),
		generate("new hosts: a fifth of them are empty", hosts, processes, seed, 0.65, func(_ *rand.Rand, host int) float64 { return float64(min(1, host%5)) }, steady),
		generate("shift: after 30 minutes, demand quadruples for a tenth of the processes", hosts, processes, seed, 0.48, alike, func(p, at int) float64 {
			if p%10 == 0 && time.Duration(at)*step >= 30*time.Minute {
				return 4
			}
			return 1
		}),
		generate("bursts: each process's demand quadruples for 20 seconds, a twentieth of the time", hosts, processes, seed, 0.48, alike, func(p, at int) float64 {
			if chance(seed+1, p, (at+p)/2) < 0.05 {
				return 4
			}
			return 1
		}),
		generate("tides: demand rises and falls by 80% over two hours, with no steady state", hosts, processes, seed, 0.6, alike, func(p, at int) float64 {
			return 1 + 0.8*math.Sin(2*math.Pi*(chance(seed+2, p, 0)+float64(at)*step.Hours()/2))
		}),
	}
}

// generate makes hosts of three sizes, and processes of log-normal sizes that want a share of all processors and 40% of the memory. A
// host gets them by its size times its appeal. Each demand is multiplied by course, and ripples by a fifth.
func generate(name string, hosts, processes int, seed uint64, share float64, appeal func(r *rand.Rand, host int) float64, course func(process, step int) float64) *scenario {
	s, r := &scenario{name: name, seed: seed, interval: step}, rand.New(rand.NewPCG(seed, 0))
	var (
		total  use
		shares []float64 // added up
		sum    float64
	)
	for i := range hosts {
		m := machine{cpus: 16 << (i % 3), bytes: float64(uint64(32<<30) << (i % 3))}
		sum += float64(m.cpus) * appeal(r, i)
		s.hosts, shares, total = append(s.hosts, m), append(shares, sum), use{total.cpu + float64(m.cpus), total.bytes + m.bytes}
	}
	size := func() float64 { return math.Exp(0.8*min(2.5, r.NormFloat64())-0.32) / float64(processes) } // 1 in all, about
	used := make([]float64, hosts)
	for p := range processes {
		base, home := use{share * total.cpu * size(), 0.4 * total.bytes * size()}, 0
		for range 100 { // for one on which it would not have been killed
			if home = sort.SearchFloat64s(shares, sum*r.Float64()); used[home]+base.bytes < s.hosts[home].bytes {
				break
			}
		}
		used[home] += base.bytes
		s.processes = append(s.processes, process{home, func(at int) use {
			return use{base.cpu * course(p, at) * (0.8 + 0.4*chance(seed, p, at)), base.bytes}
		}})
	}
	return s
}

// replay makes a scenario of a recording, with at least so many hosts.
func replay(path string, hosts int, seed uint64) (*scenario, error) {
	loads, err := readRecording(path)
	if err != nil {
		return nil, err
	}
	n := len(loads)
	if n < 2 || len(loads[0].Hosts) == 0 || !loads[n-1].At.After(loads[0].At) {
		return nil, errors.New("a recording must contain at least two host measurements in chronological order")
	}
	// A track is the use of one tree or, without a PID, the rest of a host's.
	type key struct{ host, pid int }
	var keys []key
	tracks, first := make(map[key][]use), loads[0].Hosts
	note := func(k key, at int, u use) {
		if tracks[k] == nil {
			keys, tracks[k] = append(keys, k), make([]use, n)
		}
		tracks[k][at] = u
	}
	for at, load := range loads {
		for _, h := range load.Hosts {
			host := slices.IndexFunc(first, func(f api.HostLoad) bool { return f.Name == h.Name })
			if host < 0 {
				continue // it has come later
			}
			rest := use{h.Wanted(), float64(h.MemoryBytes - h.FreeBytes)}
			for _, t := range h.Trees {
				note(key{host, t.PID}, at, use{t.Wanted(), float64(t.ResidentBytes)})
				rest = use{max(0, rest.cpu-t.Wanted()), max(0, rest.bytes-float64(t.ResidentBytes))}
			}
			note(key{host, 0}, at, rest)
		}
	}
	lasted := loads[n-1].At.Sub(loads[0].At)
	s := &scenario{seed: seed, interval: max(100*time.Millisecond, (lasted / time.Duration(n-1)).Round(100*time.Millisecond))}
	s.name = fmt.Sprintf("recorded: %s, copies of %d hosts over %v", filepath.Base(path), len(first), lasted.Round(time.Second))
	for copies := 0; len(s.hosts) < max(1, hosts); copies++ {
		base := len(s.hosts)
		for _, h := range first {
			s.hosts = append(s.hosts, machine{cpus: h.CPUs, bytes: float64(h.MemoryBytes)})
		}
		for _, k := range keys {
			track := tracks[k]
			if play := func(at int) use { return track[(at+copies)%n] }; k.pid == 0 {
				s.hosts[base+k.host].own = play
			} else {
				s.processes = append(s.processes, process{base + k.host, play})
			}
		}
	}
	return s, nil
}

func readRecording(path string) (loads []api.Load, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var text io.Reader = file
	if strings.HasSuffix(path, ".gz") {
		if text, err = gzip.NewReader(file); err != nil {
			return nil, err
		}
	}
	for lines := json.NewDecoder(text); ; {
		var load api.Load
		if err := lines.Decode(&load); errors.Is(err, io.EOF) {
			return loads, nil
		} else if err != nil {
			return nil, fmt.Errorf("measurement %d: %w", len(loads)+1, err)
		}
		loads = append(loads, load)
	}
}
