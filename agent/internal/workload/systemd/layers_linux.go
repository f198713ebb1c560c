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
func (p properties) runtimeDirectories() (dirs []string) {
	if p["RuntimeDirectoryPreserve"] == "yes" {
		return nil
	}
	for dir := range strings.FieldsSeq(p["RuntimeDirectory"]) {
		dirs = append(dirs, filepath.Join("/run", dir))
	}
	return dirs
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
	if err := errors.Join(err1, err2); err != nil {
		return err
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
		if m := mounts.At(dir); m == nil || !strings.Contains(m.Root, "/systemd-private-") && !mounts.PrivateTmpfs(dir, func(string) bool { return false }) {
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
	return override(ctx, unit, string(settings)+"RuntimeDirectoryPreserve=yes\n")
}
