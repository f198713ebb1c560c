package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A carried directory that one member can write, and sees whole and once, is staged by that member's engine. Any other
// carried place is copied in place like a shared volume (volumes_linux.go), under a name that no volume can have.

const hostVolumePrefix = "@"

// applyStorage has the members carry what the plan says.
func (d *departure) applyStorage(ctx context.Context) error {
	plan, first := d.storage.Plan, d.members[0]
	for i, place := range plan.Of(migrate.DataCarried) {
		if err := d.carry(place, fmt.Sprint(hostVolumePrefix, i)); err != nil {
			return err
		}
	}
	d.storage.Blockers = append(d.storage.Blockers, plan.Conflicts()...)
	for _, o := range d.members {
		if err := o.listBinds(plan); err != nil {
			return err
		}
		o.config.Options.CarryDirectories = slices.DeleteFunc(slices.Clone(o.config.Options.CarryDirectories), func(path string) bool {
			return !plan.Released && slices.ContainsFunc(d.hostPaths(path, false), command.Exists)
		})
	}
	if err := d.shareDirectories(); err != nil {
		return err
	}
	var errs []error
	for _, m := range d.all() {
		if m.Complete != nil {
			errs = append(errs, m.Complete(ctx, plan))
		}
	}
	encoded, err := plan.Encode()
	if d.encodedPlan = encoded; !plan.Released {
		first.sandbox.Main().Storage, first.storage, first.openFiles = encoded, plan, d.openFiles
	}
	return errors.Join(append(errs, err)...)
}

// A bindUse is one mount of a carried place, or of a directory above it.
type bindUse struct {
	storage.Bind
	member *sandbox.Member
}

// usesOf returns where the members see a place or a part of it.
func (d *departure) usesOf(place *storage.Place) (uses []bindUse) {
	for _, o := range d.members {
		m := o.sandbox.Main()
		for _, path := range place.Paths() {
			if own := path; m.Reach != nil {
				if !o.sandbox.Several() { // otherwise the worker has the host's mounts
					own = m.Reach.OwnPath(path)
				}
				uses = append(uses, bindUse{storage.Bind{Source: path, Path: own, Writable: !place.Guarded || o.sandbox.Several()}, m})
			}
			for _, b := range m.Mounted {
				if sandbox.Below(b.Source, path) {
					b.Source, b.Path = path, b.Path+path[len(b.Source):]
				}
				if sandbox.Below(path, b.Source) {
					uses = append(uses, bindUse{b, m})
				}
			}
		}
	}
	return uses
}

// nested returns the host's paths on which the container has further mounts.
func (u bindUse) nested() (paths []string) {
	for _, path := range u.member.Mounts {
		if rest, ok := strings.CutPrefix(path, u.Path+"/"); ok {
			paths = append(paths, filepath.Join(u.Source, rest))
		}
	}
	return paths
}

func (d *departure) carry(place *storage.Place, name string) error {
	uses, first := d.usesOf(place), d.members[0]
	if len(uses) == 1 && uses[0].Source == place.Path && uses[0].Writable && len(uses[0].nested()) == 0 && len(place.Links) == 0 {
		// A destination of an earlier release remembers a directory only if it comes with the options.
		if m, path := uses[0].member, uses[0].Path; !d.storage.Released || !place.Explicit || !slices.Contains(d.config.Options.CarryDirectories, path) {
			m.Carried, m.HostDirs = append(m.Carried, path), append(m.HostDirs, sandbox.Bind{Source: place.Path, Path: path})
		}
		return nil
	}
	volume, main := image.Volume{Name: name}, first.sandbox.Main()
	place.Volume, place.Pinned = name, nil
	main.Warn(migrate.CodeCarried, "", "copied to the destination, with new inode numbers: %s", migrate.Clip(strings.Join(place.Paths(), ", "), 300))
	for _, u := range uses {
		u.member.Borrowed = append(u.member.Borrowed, u.Path)
		for _, path := range append(u.nested(), u.Source) {
			switch info, err := os.Lstat(path); {
			case err != nil || path == place.Path: // a nested mount may be inside another
			case info.IsDir():
				volume.Subpaths = appendNew(volume.Subpaths, []string{place.Relative(path)})
			default:
				place.Pinned = appendNew(place.Pinned, []string{place.Relative(path)})
				if path == u.Source && u.Writable && u.member.Reach == nil {
					first.mountedFiles = append(first.mountedFiles, u)
				}
			}
		}
	}
	if main.Dirs == nil {
		main.Dirs = make(map[string]string)
	}
	main.InPlace, main.Dirs[name] = append(main.InPlace, volume), storage.Resolve(place.Path)
	return first.checkMountedFiles()
}

// checkMountedFiles refuses a file that a container writes, but that the host no longer has under exactly one name.
func (o *outgoing) checkMountedFiles() error {
	for _, u := range o.mountedFiles {
		var inside, outside unix.Stat_t
		err := errors.Join(unix.Stat(procfs.Process{PID: u.member.PID}.Path("root")+u.Path, &inside), unix.Stat(u.Source, &outside))
		if err != nil || inside.Dev != outside.Dev || inside.Ino != outside.Ino || inside.Nlink != 1 {
			return sandbox.Refusef("restart the container, or mount the file's directory", "%s, which container %s mounts at %s, has been replaced or has other hard links", u.Source, u.member.Name, u.Path)
		}
	}
	return nil
}

// partialLayers is source.Managed.Partial. The plan may be nil.
func partialLayers(plan *storage.Plan) map[string][]string {
	all := make(map[string][]string)
	for _, place := range plan.Of(migrate.DataCarried) {
		if place.Only != nil {
			all[image.VolumePath(place.Volume)] = place.Only
		}
	}
	return all
}

// noteStorage adds what the source records once the workload has left.
func (o *outgoing) noteStorage() {
	if o.storage == nil {
		return
	}
	for _, place := range o.storage.Places {
		if place.Guarded || place.Explicit || place.Follows && place.Ours.Omitted == 0 { // a file that was not compared may have no copy
			o.plan.Left = append(o.plan.Left, convert.Each(place.Paths(), storage.Resolve)...)
		}
	}
	o.plan.remember(o.storage)
}

// checkStorage is called in the freeze, before the promise.
func (o *outgoing) checkStorage(ctx context.Context) error {
	return cmp.Or(o.watch.Check(ctx), o.checkMountedFiles())
}

// closeLater keeps the closing of a watch out of the downtime.
func closeLater(w *storage.Watch) {
	if w != nil {
		time.AfterFunc(time.Second, func() { _ = w.Close() }) // nothing depends on it
	}
}
