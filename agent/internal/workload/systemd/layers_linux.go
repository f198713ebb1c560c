package systemd

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// runtimeDirectories returns those that systemd deletes when the unit stops.
func (p properties) runtimeDirectories() []string {
	if p["RuntimeDirectoryPreserve"] == "yes" {
		return nil
	}
	return p.directories("RuntimeDirectory")
}

// isPrivate reports a writable mount that systemd has created for one start of a unit. The settings do not
// tell: BindPaths= can cover a private /tmp, and PrivateTmp=disconnected can leave the host's /var/tmp in place.
func isPrivate(mounts sandbox.Mounts, dir string) bool {
	m := mounts.At(dir)
	if m == nil || !slices.Contains(strings.Split(m.Options, ","), "rw") {
		return false
	}
	return strings.Contains(m.Root, "/systemd-private-") || mounts.PrivateTmpfs(dir, func(string) bool { return false })
}

// privateDirectories returns the private mounts that can hold the unit's files.
func privateDirectories(mounts sandbox.Mounts) (dirs []string) {
	for i, m := range mounts.Own {
		dir := m.Mountpoint
		hidden := slices.ContainsFunc(mounts.Own[i+1:], func(later *procfs.Mount) bool {
			return later.Parent == m.Parent && sandbox.Below(later.Mountpoint, dir)
		})
		system := dir != "/dev/shm" && within([]string{"/dev", "/proc", "/sys", "/run/systemd", "/run/credentials"}, dir)
		if !hidden && !system && isPrivate(mounts, dir) {
			dirs = appendNew(dirs, dir)
		}
	}
	slices.Sort(dirs)
	return dirs
}

// findLayers lists the directories that are copied in place. The worker sees only the first member's private mounts.
func (d *description) findLayers(context.Context) (err error) {
	if d.mounts, err = sandbox.MountsOf(d.PID); err != nil {
		return err
	}
	if private := privateDirectories(d.mounts); d.Member == d.sandbox.Main() {
		d.Layers = private
	} else {
		d.spec.Scratch = private
	}
	d.Layers = appendNew(d.Layers, d.unit.runtimeDirectories()...)
	d.Block(checkScratch(d.Member, d.spec.Scratch))
	return nil
}

// checkScratch refuses a companion that has files in its private directories.
func checkScratch(m *sandbox.Member, dirs []string) error {
	for _, dir := range dirs {
		if found, err := unexpectedIn(procfs.Process{PID: m.PID}.Path("root"), dir, nil); err != nil {
			return err
		} else if found != "" {
			return sandbox.Refusef("name it with --unit and the others with --with", "%s has %s in a private directory, which is copied only for the first unit of a migration", m.Name, found)
		}
	}
	return nil
}

// HasPrivateFiles reports a unit that may be refused as a companion, by its leader.
func HasPrivateFiles(pid int) bool {
	mounts, err := sandbox.MountsOf(pid)
	return err != nil || checkScratch(&sandbox.Member{Instance: new(sandbox.Instance), PID: pid}, privateDirectories(mounts)) != nil
}

const hintRuntimeDirectory = "remove it there if nothing uses it; if units share it, set RuntimeDirectoryPreserve=yes on both hosts"

// checkRuntimeDirectories refuses a stopped unit whose start would take over an existing directory.
// Even an empty one may be in use, and stopping the placeholder would delete it.
func (p properties) checkRuntimeDirectories(unit string) error {
	for _, dir := range p.runtimeDirectories() {
		if _, err := os.Lstat(dir); err == nil {
			return sandbox.Refusef(hintRuntimeDirectory, "%s, the RuntimeDirectory= of %s, already exists on the destination", dir, unit)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Verify implements [sandbox.Manager].
func (Manager) Verify(ctx context.Context, _ *sandbox.Sandbox, w *sandbox.Member) error {
	mounts, err1 := sandbox.MountsOf(w.Placeholder)
	p, err2 := show(ctx, w.Name)
	spec, err3 := sandbox.SpecOf[unitSpec](w.Instance)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	if spec.DynamicUID != "" && p["UID"] != spec.DynamicUID {
		return sandbox.Refusef("stop the service that has that ID there, or choose another host", "the dynamic user of %s has the ID %s, but gets %s on the destination", w.Name, spec.DynamicUID, p["UID"])
	}
	for _, f := range spec.RunFiles {
		if !f.isDir() {
			w.Disposable = append(w.Disposable, f.Path)
		}
	}
	root, expected := procfs.Process{PID: w.Placeholder}.Path("root"), slices.Clone(w.Layers)
	for _, m := range mounts.Own {
		expected = append(expected, m.Mountpoint)
	}
	for _, dir := range p.runtimeDirectories() { // a unit that started as a dependency may have written there
		found, err := unexpectedIn(root, dir, expected)
		if err == nil && found != "" {
			err = sandbox.Refusef(hintRuntimeDirectory, "%s appeared in the RuntimeDirectory= of %s when it was started on the destination", found, w.Name)
		}
		if err != nil {
			return errors.Join(err, preserveRuntimeDirectories(ctx, w.Name))
		}
	}
	for _, dir := range w.Layers {
		if slices.Contains(p.runtimeDirectories(), dir) {
			inside, err1 := os.Lstat(root + dir)
			outside, err2 := os.Lstat(dir)
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			if os.SameFile(inside, outside) {
				continue
			}
		}
		if !isPrivate(mounts, dir) {
			return sandbox.Refusef("remove the setting that mounts it, or restart the service on the destination instead",
				"%s of %s is not private on the destination, and the migration would overwrite it", dir, w.Name)
		}
		if found, err := unexpectedIn(root, dir, expected); err != nil {
			return err
		} else if found != "" {
			return sandbox.Refusef("stop the units that share it there", "the private %s of %s already contains %s on the destination", dir, w.Name, found)
		}
	}
	return nil
}

// unexpectedIn returns a path below a directory that is neither expected nor leads to one that is, or "".
func unexpectedIn(root, dir string, expected []string) (string, error) {
	entries, err := os.ReadDir(root + dir)
	if err != nil {
		return "", err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if slices.Contains(expected, path) {
			continue
		}
		if !e.IsDir() || !slices.ContainsFunc(expected, func(other string) bool { return sandbox.Below(path, other) }) {
			return path, nil
		}
		if found, err := unexpectedIn(root, path, expected); found != "" || err != nil {
			return found, err
		}
	}
	return "", nil
}

// preserveRuntimeDirectories keeps systemd from deleting them when the placeholder stops.
func preserveRuntimeDirectories(ctx context.Context, unit string) error {
	settings, err := os.ReadFile(dropIn(unit))
	if err != nil {
		return err
	}
	return errors.Join(override(unit, string(settings)+"RuntimeDirectoryPreserve=yes\n"), reload(ctx))
}
