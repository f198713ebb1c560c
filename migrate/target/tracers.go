package target

import (
	"context"
	"errors"

	"github.com/pagurus-project/pagurus/parasite"
)

// giveTracers spreads new processes over a few tracers, because handing work to a tracer costs as much as several
// injected calls. The first process keeps one to itself: the init of a PID namespace can only be collected after the others.
// Tracers are threads with IDs, so this comes after all of the tree's IDs are taken.
func (b *builder) giveTracers(ctx context.Context) error {
	load := make(map[*parasite.Tracer]int)
	for _, p := range b.processes[1:] {
		if p.pooled = p.pooled && p.Tracer() != b.processes[0].Tracer(); p.pooled {
			load[p.Tracer()]++
		}
	}
	for _, p := range b.processes[1:] {
		if p.pooled {
			continue
		}
		tracer := leastLoaded(load)
		if err := p.moveTo(ctx, tracer); err != nil {
			if load[tracer] == 0 {
				err = errors.Join(err, tracer.Close())
			}
			return err
		}
		p.pooled = true
		load[tracer]++
	}
	return nil
}

// leastLoaded returns a new tracer until there are enough.
func leastLoaded(load map[*parasite.Tracer]int) (least *parasite.Tracer) {
	if len(load) < parasite.Parallelism() {
		return parasite.NewTracer()
	}
	for tracer, processes := range load {
		if least == nil || processes < load[least] {
			least = tracer
		}
	}
	return least
}

func (p *process) moveTo(ctx context.Context, tracer *parasite.Tracer) error {
	if p.Tracer() == tracer {
		return nil
	}
	if err := p.retireAll(ctx); err != nil { // its threads run meanwhile
		return err
	}
	return tracer.Adopt(ctx, p.Process)
}
