package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/migrate"
)

// settle measures the places, and decides the classes that depend on the destination.
func (p *planner) settle(ctx context.Context) error {
	p.removeOverlaps()
	open, err := p.skipWritten()
	if err != nil {
		return err
	}
	undecided, carried := p.Of(migrate.DataUndecided), p.Of(migrate.DataCarried)
	if p.Compared || !p.Released && !p.request.Link.Unmeasured {
		err = p.measure(ctx, slices.Concat(carried, undecided))
	}
	for _, place := range carried {
		if err == nil {
			err = p.guard(ctx, place)
		}
	}
	if err != nil {
		return err
	}
	for _, place := range undecided {
		if place.Reason = "must be equal on the destination"; p.Compared {
			if err := p.compare(ctx, place, open); err != nil {
				place.Class, place.Reason = migrate.DataUndecided, "it cannot be compared: "+err.Error()
			}
			p.report(place)
		} else if place.measured && place.Ours.Files == 0 && place.Ours.Error == "" {
			place.Class, place.Reason = migrate.DataStays, reasonEmpty
		}
	}
	if p.request.Options.Accepts(migrate.CodeLost) || !p.Compared {
		p.Frontiers, p.Open = nil, nil
	}
	for _, m := range p.request.Managed {
		if place := p.add(&Place{name: m.Name, Class: m.Class, Reason: m.Reason}); m.Dir != "" && !p.request.Link.Unmeasured {
			place.Ours = p.summarize(ctx, &Tree{Path: m.Dir, Exact: true})
			place.measured = place.Ours.Error == ""
		}
	}
	return nil
}

// removeOverlaps gives each file one place. The members of a workload can find the same files.
func (p *planner) removeOverlaps() {
	slices.SortStableFunc(p.Places, func(a, b *Place) int { return comparePaths(a.Paths()[0], b.Paths()[0]) })
	var carried []*Place
	p.Places = slices.DeleteFunc(p.Places, func(place *Place) bool {
		if place.Class != migrate.DataCarried {
			return false
		}
		for _, earlier := range carried {
			if earlier.Contains(place.Paths()[0]) {
				return true
			} else if earlier.Path == place.Path { // single files of one directory
				earlier.Only = append(earlier.Only, place.Only...)
				return true
			}
		}
		carried = append(carried, place)
		return false
	})
	var outer *Place
	p.Places = slices.DeleteFunc(p.Places, func(place *Place) bool {
		if place.Path == "" || place.Class != migrate.DataUndecided {
			return false
		}
		if outer != nil && below(outer.Path, place.Path) && !within(outer.Skip, relative(outer.Path, place.Paths()[0])) && len(p.request.Units) > 0 {
			return true
		}
		for _, c := range carried {
			if c.Contains(place.Path) {
				return true
			}
			for _, path := range c.Paths() {
				place.skip(path)
			}
		}
		if place.Only == nil && !place.Flat {
			outer = place
		}
		return false
	})
	p.Frontiers = slices.DeleteFunc(p.Frontiers, func(f Frontier) bool {
		return slices.ContainsFunc(carried, func(c *Place) bool { return c.Contains(f.Path) })
	})
}

// skipWritten leaves the files that are open for writing to the engine. It returns all open files.
func (p *planner) skipWritten() (map[string]bool, error) {
	undecided := p.Of(migrate.DataUndecided)
	if len(undecided) == 0 {
		return nil, nil
	}
	open, err := p.request.Open()
	for path, written := range open {
		for _, place := range undecided {
			if st := new(unix.Stat_t); (written || p.Released) && place.Contains(path) && !p.filter.omitsName(filepath.Base(path)) && unix.Lstat(path, st) == nil && isRegular(st) {
				p.leaveToEngine(place, path)
			}
		}
	}
	if len(p.request.Units) == 0 { // the engine cannot write to a container's read-only mount
		return nil, err
	}
	return open, err
}

func (p *planner) leaveToEngine(place *Place, path string) {
	if !within(place.Skip, relative(place.Path, path)) {
		place.skip(path)
		if !place.advisory {
			p.Open = append(p.Open, path)
		}
	}
}

// measure summarizes places on both hosts, or on the source if there is no destination.
func (p *planner) measure(ctx context.Context, places []*Place) error {
	var both []*Place
	for _, place := range places {
		switch {
		case place.Ours.Error != "":
		case p.Compared && (place.Class != migrate.DataCarried || place.Guarded):
			both = append(both, place)
		default:
			place.Ours = p.summarize(ctx, &place.Tree)
			place.measured = place.Ours.Error == ""
		}
	}
	if len(both) == 0 {
		return nil
	}
	ours, theirs, err := p.askBoth(ctx, query{Summarize: convert.Each(both, func(place *Place) Tree { return place.Tree })})
	for i, place := range both {
		if err != nil {
			place.Ours.Error = err.Error()
			continue
		}
		place.Ours, place.Theirs, place.measured = ours.Summaries[i], theirs.Summaries[i], ours.Summaries[i].Error == ""
	}
	if ctx.Err() != nil { // each place reports the time limit, with the flag that avoids it
		return nil
	}
	return err
}

func (p *Place) err() error {
	if text := cmp.Or(p.Ours.Error, p.Theirs.Error); text != "" {
		return errors.New(text)
	}
	return nil
}

const (
	reasonEmpty = "it holds no data"
	// maxNamed is the number of single files that one command carries or leaves.
	maxNamed = 5
)

// compare gives a measured place its class and reason. The files in open may differ.
func (p *planner) compare(ctx context.Context, place *Place, open map[string]bool) error {
	if err := place.err(); err != nil {
		return err
	}
	leadsToOpen := func(dir string) bool {
		return slices.ContainsFunc(p.Open, func(path string) bool { return below(dir, path) })
	}
	place.Watched = !p.request.Options.Accepts(migrate.CodeLost) && !place.advisory
	if place.Ours.Files == 0 && (!place.needed || place.Ours.Dirs == 0) {
		if place.Reason = "it does not exist on the destination"; place.Theirs.Exists || !place.needed || len(p.request.Units) > 0 && leadsToOpen(place.Path) {
			place.Class, place.Reason = migrate.DataStays, reasonEmpty
		}
		return nil
	}
	var files, dirs []difference
	skipped := len(place.Skip)
	var opened []string
	err := p.diff(ctx, place, func(difference) bool { return true }, func(d difference) error {
		_, isOpen := open[join(place.Path, d.path())]
		switch {
		case cmp.Or(d.ours, d.theirs).Type == unix.S_IFDIR:
			if d.ours != nil && len(dirs) < listBatch {
				dirs = append(dirs, d)
			}
		case isOpen && d.theirs == nil:
			opened = append(opened, join(place.Path, d.path()))
		default:
			if files = append(files, d); place.Only == nil && !place.Flat || len(files) > maxNamed {
				return errEnough
			}
		}
		return nil
	})
	for _, path := range opened {
		p.leaveToEngine(place, path)
	}
	switch all := append(files, slices.DeleteFunc(dirs, func(d difference) bool { return leadsToOpen(join(place.Path, d.path())) })...); {
	case err != nil:
		return err
	case len(all) > 0:
		place.Reason = fmt.Sprint(join(place.Path, all[0].path()), " ", all[0])
		place.differing = convert.Each(files, func(d difference) string { return join(place.Path, d.path()) })
	case len(place.Skip) > skipped: // the summaries must not cover those files
		if err := p.measure(ctx, []*Place{place}); err != nil {
			return err
		}
		return p.compare(ctx, place, nil)
	default:
		place.Class, place.Reason = migrate.DataEqual, "the destination has the same files"
	}
	return nil
}

// guard looks for the destination's own data in a carried place.
func (p *planner) guard(ctx context.Context, place *Place) (err error) {
	for _, path := range p.request.Given.Leave {
		if place.Contains(Resolve(path)) {
			p.block(migrate.CodeCarried, "carry only its other parts", "cannot leave %s: it is in %v, which is carried (%s)", path, place, place.Reason)
		}
	}
	if place.Guarded || place.Explicit { // the engine knows only what this workload has left in the same arrangement
		if stale, err := StaleIn(ctx, p.request.Records, place.Tree); err != nil {
			return err
		} else if stale != "" {
			paths := strings.Join(convert.Each(place.Paths(), migrate.ShellQuote), " ")
			p.block(migrate.CodeCarried, "if this copy is the current one, run `find -H "+paths+" -type f -exec touch {} +` on the source; otherwise do not carry it",
				"cannot carry %v: %s is a stale copy left by an earlier migration", place, stale)
			return nil
		}
	}
	if place.Guarded && p.Released {
		p.block(migrate.CodeCarried, "upgrade the destination's agent and the coordinators", "cannot carry %v without its directory", place)
	}
	if !place.Guarded || !p.Compared {
		return nil
	}
	if place.Parents, err = directoriesTo(place.Path); cmp.Or(err, place.err()) != nil || place.Theirs.Files == 0 {
		return cmp.Or(err, place.err())
	}
	o := &p.request.Options
	isData := func(d difference) bool { return d.theirs != nil && d.theirs.Type != unix.S_IFDIR && !d.theirs.Stale }
	return p.diff(ctx, place, isData, func(d difference) error {
		switch place.Own = true; {
		case o.SetAside:
		case o.CarryFiles == migrate.CarryOverwrite && d.ours != nil:
			return nil
		default:
			place.conflict = fmt.Sprint(join(place.Path, d.path()), " ", d)
		}
		return errEnough
	})
}
