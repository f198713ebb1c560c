package workload

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// A memory is what both hosts remember of a workload's storage plan. It is a stored format.
type memory struct {
	Labels  []string        `json:"labels"`
	Answers storage.Answers `json:"answers"`
}

func (p *plan) remember(s *storage.Plan) { p.Memory = &memory{s.Labels, s.Answers} }

// save may be repeated. m may be nil.
func (m *memory) save(dir string) (err error) {
	if m != nil {
		for _, label := range m.Labels {
			err = errors.Join(err, m.Answers.Save(dir, label))
		}
	}
	return err
}

func refusePlace(place *storage.Place, err error) error {
	return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileDiffers, "resolve that there, or choose another host", "cannot replace %v on the destination: %v", place, err)}
}

// guarded returns the carried places for which the agent makes room.
func (a *arrival) guarded() []*storage.Place {
	return slices.DeleteFunc(a.storage.Of(migrate.DataCarried), func(place *storage.Place) bool { return !place.Guarded })
}

// checkStorage reads the storage plan, if the source has made one.
func (a *arrival) checkStorage() (err error) {
	main := a.members[0].sandbox.Main()
	if main.Storage == nil {
		return nil
	}
	if a.storage, err = storage.Decode(main.Storage); err != nil || !a.storage.Compared {
		return err
	}
	for _, place := range a.guarded() {
		if _, err := storage.NewLanding(place, a.config.Migration, false); err != nil {
			return refusePlace(place, err)
		}
	}
	return nil
}

// provideStorage makes room for the carried places, and watches the equal ones.
func (a *arrival) provideStorage(ctx context.Context) (err error) {
	if a.storage == nil {
		return nil
	} else if !a.storage.Compared {
		return sandbox.Refusef("try again", "the destination did not answer when the storage of %s was planned", a.storage.Name)
	}
	first := a.members[0]
	first.partial = partialLayers(a.storage)
	for _, place := range a.guarded() {
		if err := a.land(ctx, place); err != nil {
			return refusePlace(place, err)
		}
	}
	if a.watch, err = a.storage.WatchDestination(ctx); err != nil {
		return sandbox.Refusef("", "%v", err)
	}
	return first.update(func() error {
		first.plan.remember(a.storage)
		for _, place := range a.storage.Places {
			if place.Follows {
				first.plan.Current = append(first.plan.Current, convert.Each(place.Paths(), storage.Resolve)...)
			}
		}
		return nil
	})
}

func (a *arrival) land(ctx context.Context, place *storage.Place) error {
	first, main := a.members[0], a.members[0].sandbox.Main()
	l, err := storage.NewLanding(place, a.config.Migration, a.config.Options.SetAside)
	if err := cmp.Or(err, place.CheckUnchanged(ctx)); err != nil {
		return err
	}
	for path, aside := range l.Asides() {
		warnAside(main, path, aside)
	}
	var dirs []string
	err = first.update(func() error {
		first.plan.Landings = append(first.plan.Landings, l)
		if at := slices.IndexFunc(main.InPlace, func(v image.Volume) bool { return v.Name == place.Volume }); at >= 0 {
			dirs, first.plan.View.Volumes = main.InPlace[at].Subpaths, append(first.plan.View.Volumes, worker.Volume{Name: place.Volume, Host: l.Dir.Path})
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, i := range a.members { // the engine may replace what the plan has found stale or equal
		m := i.sandbox.Main()
		if at := slices.IndexFunc(m.HostDirs, func(b sandbox.Bind) bool { return b.Source == place.Path }); at >= 0 && !place.Own {
			m.Disposable = append(m.Disposable, m.HostDirs[at].Path)
		}
	}
	return l.Prepare(dirs, place.Pinned, place.Links)
}

// recheckStorage refuses a staged place that was written while the members started. The engine detects later writes.
func (a *arrival) recheckStorage(ctx context.Context) error {
	for _, place := range a.guarded() {
		if place.Volume == "" && place.Theirs.Files > 0 { // a runtime fills an empty volume from the image
			if err := place.CheckUnchanged(ctx); err != nil {
				return refusePlace(place, err)
			}
		}
	}
	return nil
}

func warnAside(m *sandbox.Member, path, aside string) {
	m.Warn(migrate.CodeCarried, "delete it there when you no longer need it", "at the commit, the destination's own data in %s is set aside as %s", path, aside)
}

// locateAsides rewrites a worker's warnings about the data that it sets aside, in the host's paths. The worker
// cannot rename anything out of a mount, so the agent does that after the commit.
func (a *arrival) locateAsides(ctx context.Context, i *incoming, warnings []migrate.Finding) error {
	m, id := i.sandbox.Main(), i.config.Migration
	for _, path := range m.Carried {
		within := fhs.AsideWithin(path, id)
		at := slices.IndexFunc(warnings, func(f migrate.Finding) bool { return strings.HasSuffix(f.Detail, within) })
		if at < 0 {
			continue
		}
		dir, err := a.hostDir(ctx, m, path)
		if err != nil {
			return err
		}
		dir = storage.Resolve(dir)
		warnings[at].Detail = strings.TrimSuffix(warnings[at].Detail, within) + storage.AsideOf(dir, id)
		if err := i.update(func() error { i.plan.Asides = append(i.plan.Asides, dir); return nil }); err != nil {
			return err
		}
	}
	return nil
}

// hostDir returns where the host has a member's carried directory.
func (a *arrival) hostDir(ctx context.Context, m *sandbox.Member, path string) (string, error) {
	if at := slices.IndexFunc(m.HostDirs, func(b sandbox.Bind) bool { return b.Path == path }); at >= 0 {
		return m.HostDirs[at].Source, nil
	}
	if at := slices.IndexFunc(m.Volumes, func(v sandbox.Volume) bool { return v.Path == path }); at >= 0 && a.provider != nil {
		return a.provider.VolumeDir(ctx, m.Instance, m.Volumes[at].Name)
	}
	return path, nil
}

// abortStorage undoes what provideStorage has done. It may be repeated.
func (a *arrival) abortStorage() (err error) {
	for _, l := range slices.Backward(a.members[0].plan.Landings) {
		err = errors.Join(err, l.Abort())
	}
	return err
}

// commitStorage may be repeated. The workload does not depend on it.
func (a *arrival) commitStorage() (err error) {
	p := &a.members[0].plan
	for _, l := range p.Landings {
		err = errors.Join(err, l.Commit())
	}
	for _, i := range a.members {
		for _, dir := range i.plan.Asides {
			err = errors.Join(err, storage.MoveAside(dir, i.plan.Instance.Migration))
		}
	}
	for _, path := range p.Current { // no file is that old, so the record becomes empty
		err = errors.Join(err, source.RecordStale(a.managers.volumeRecords(), path, time.Unix(0, 0)))
	}
	return errors.Join(err, p.Memory.save(a.managers.answersDir()))
}

// withHostPaths returns a unit's inventory without the carried directories that the host has at another path.
func (i *incoming) withHostPaths() *image.Image {
	inventory := *i.config.Inventory
	inventory.Trees = slices.DeleteFunc(slices.Clone(inventory.Trees), func(t image.Tree) bool {
		return slices.ContainsFunc(i.sandbox.Main().HostDirs, func(b sandbox.Bind) bool { return b.Path == t.Path && b.Source != t.Path })
	})
	return &inventory
}
