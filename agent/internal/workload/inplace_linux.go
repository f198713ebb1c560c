package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An inPlace is a volume that a migration writes before the commit. It is a stored format.
type inPlace struct {
	Dir string `json:"dir"` // which the worker writes
	// Aside holds the volume's earlier content until the decision. It is empty for a new volume.
	Aside string `json:"aside,omitempty"`
	// Keep says that Aside stays after the commit.
	Keep bool `json:"keep,omitempty"`
	// Scratch says that Dir only takes the copy of a read-only volume that this host has already.
	Scratch bool `json:"scratch,omitempty"`
}

// checkVolumes refuses the volumes that the migration must not write. It returns what must be done with each that is copied in place.
func (a *arrival) checkVolumes(ctx context.Context, running []*resident) (places []inPlace, err error) {
	first := a.members[0].sandbox.Main()
	places = make([]inPlace, len(first.InPlace))
	for _, v := range a.volumes() {
		dir, err := a.provider.VolumeDir(ctx, first.Instance, v.Name)
		if err != nil {
			return nil, err
		} else if dir == "" || v.External || v.Temporary {
			continue
		}
		at := slices.IndexFunc(first.InPlace, func(p image.Volume) bool { return p.Name == v.Name })
		if at >= 0 && first.InPlace[at].Digest != "" {
			if digest, err := digestVolume(dir); err != nil && !errors.Is(err, errLarge) {
				return nil, err
			} else if err == nil && digest == first.InPlace[at].Digest {
				places[at] = inPlace{Dir: filepath.Join(a.managers.host.Dir, "scratch", a.config.Migration+"-"+v.Name), Scratch: true}
				continue
			}
		}
		if err := checkUnused(v.Name, dir, running); err != nil {
			return nil, err
		}
		own, err := target.OwnFiles(a.managers.volumeRecords(), dir, 3)
		if err != nil {
			return nil, err
		} else if at < 0 { // the engine compares a carried directory
			if len(own) == 0 {
				err = a.noteStale(v.Name, dir)
			}
			if err != nil {
				return nil, err
			}
			continue
		} else if len(own) > 0 && a.config.Options.SetAside {
			places[at] = inPlace{Dir: dir, Aside: fhs.Aside(dir, a.config.Migration), Keep: true}
			continue
		} else if len(own) > 0 && a.config.Options.CarryFiles != migrate.CarryOverwrite {
			return nil, &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileDiffers, "add "+migrate.SetAsideFlag+" to keep that data under another name, or replace it with --carry-files=overwrite",
				"volume %s has data of its own on the destination, such as %s", v.Name, strings.Join(own, ", "))}
		}
		places[at] = inPlace{Dir: dir, Aside: dir + ".pagurus-" + a.config.Migration}
	}
	return places, nil
}

// noteStale lets the engine replace a carried volume that has nothing but a stale copy.
func (a *arrival) noteStale(name, dir string) error {
	for _, i := range a.members {
		m := i.sandbox.Main()
		if at := slices.IndexFunc(m.Volumes, func(v sandbox.Volume) bool { return v.Name == name }); at >= 0 {
			m.Disposable = append(m.Disposable, m.Volumes[at].Path)
		}
	}
	entries, err := os.ReadDir(dir)
	if len(entries) > 0 { // the runtime fills an empty volume from the image
		a.stale = append(a.stale, dir)
	}
	return err
}

// recheckStale refuses a stale copy that was written while the containers started. The engine detects later writes.
func (a *arrival) recheckStale() error {
	for _, dir := range a.stale {
		if own, err := target.OwnFiles(a.managers.volumeRecords(), dir, 1); err != nil {
			return err
		} else if len(own) > 0 {
			return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileDiffers, "move it away and try again",
				"%s was created or modified on the destination during the migration", own[0])}
		}
	}
	return nil
}

func checkUnused(name, dir string, running []*resident) error {
	l, err := sandbox.Locate(dir)
	for _, r := range running {
		if used, _ := r.uses(l); used && err == nil {
			return sandbox.Refusef("stop that container, or choose another host", "volume %s is in use on the destination by %v", name, r)
		}
	}
	return err
}

// volumes returns each volume of the group once.
func (a *arrival) volumes() (all []sandbox.Volume) {
	for _, i := range a.members {
		for _, v := range i.sandbox.Main().Volumes {
			if !slices.ContainsFunc(all, func(known sandbox.Volume) bool { return known.Name == v.Name }) {
				all = append(all, v)
			}
		}
	}
	return all
}

// namedVolumes leaves out the host's paths, which come last.
func namedVolumes(m *sandbox.Member) []image.Volume {
	return slices.DeleteFunc(slices.Clone(m.InPlace), func(v image.Volume) bool { return strings.HasPrefix(v.Name, hostVolumePrefix) })
}

// marker keeps a runtime from filling an empty volume from the image.
const marker = ".pagurus-arriving"

// provideVolumes creates the missing volumes, and gives the first container's worker an empty directory for each that it copies in place.
func (a *arrival) provideVolumes(ctx context.Context) error {
	first, main := a.members[0], a.members[0].sandbox.Main()
	for _, v := range a.volumes() {
		missing := func(i *incoming) bool {
			return slices.ContainsFunc(i.plan.Instance.Created, func(c sandbox.Volume) bool { return c.Name == v.Name })
		}
		if slices.ContainsFunc(a.members, missing) && !v.Temporary {
			if err := a.provider.CreateVolume(ctx, main.Instance, v); err != nil {
				return fmt.Errorf("creating volume %s: %w", v.Name, err)
			}
		}
	}
	for at, v := range namedVolumes(main) {
		place := a.places[at]
		if place.Keep {
			warnAside(main, "volume "+v.Name, place.Aside)
		}
		if place.Dir == "" {
			var err error
			if !slices.ContainsFunc(a.volumes(), func(known sandbox.Volume) bool { return known.Name == v.Name && !known.External }) {
				return fmt.Errorf("no container mounts volume %s", v.Name)
			}
			if place.Dir, err = a.provider.VolumeDir(ctx, main.Instance, v.Name); place.Dir == "" {
				return errors.Join(fmt.Errorf("volume %s was not created", v.Name), err)
			}
		}
		err := first.update(func() error {
			first.plan.Volumes = append(first.plan.Volumes, place)
			first.plan.View.Volumes = append(first.plan.View.Volumes, worker.Volume{Name: v.Name, Host: place.Dir, Covered: v.Covered})
			return nil
		})
		if err == nil {
			err = place.prepare(v)
		}
		if err != nil {
			return fmt.Errorf("preparing volume %s: %w", v.Name, err)
		}
	}
	return nil
}

// prepare makes an empty directory with what the containers need to start.
func (p inPlace) prepare(v image.Volume) error {
	if p.Aside != "" {
		if err := os.Rename(p.Dir, p.Aside); err != nil {
			return err
		}
	}
	files := slices.Clone(v.Covered)
	for _, dir := range append([]string{""}, v.Subpaths...) {
		files = append(files, filepath.Join(dir, marker))
	}
	for _, name := range files {
		path := filepath.Join(p.Dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644)); err != nil {
			return err
		}
	}
	return nil
}

// removeMarkers is called once the containers have started.
func (a *arrival) removeMarkers() (err error) {
	first := a.members[0]
	for at, v := range namedVolumes(first.sandbox.Main()) {
		for _, dir := range append([]string{""}, v.Subpaths...) {
			err = errors.Join(err, os.Remove(filepath.Join(first.plan.Volumes[at].Dir, dir, marker)))
		}
	}
	return err
}

// settle keeps the new content or puts the earlier one back. It may be repeated.
func (p inPlace) settle(committed bool) error {
	switch {
	case p.Scratch:
		return os.RemoveAll(p.Dir)
	case p.Aside == "" || !command.Exists(p.Aside) || committed && p.Keep:
		return nil
	case committed:
		return os.RemoveAll(p.Aside)
	}
	if err := os.RemoveAll(p.Dir); err != nil {
		return err
	}
	return os.Rename(p.Aside, p.Dir)
}
