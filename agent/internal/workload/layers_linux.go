package workload

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// The engine overwrites a workload's layers before the commit, and the manager deletes them after an abort.
// The checks in this file prove that the manager has created them for this start.

// checkLayers inspects the file systems of a started placeholder.
func (h *Host) checkLayers(ctx context.Context, w *image.Workload, in *Instance, pid int) error {
	own, err1 := procfs.Process{PID: pid}.Mounts()
	host, err2 := procfs.Mounts()
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("listing the placeholder's mounts: %w", err)
	}
	if in.Manager == Systemd {
		return systemd{h}.checkLayers(ctx, w, pid, own, host)
	}
	for _, path := range slices.Concat(w.Layers, in.Fresh(w)) {
		created := path == "/" || slices.ContainsFunc(in.Created, func(v Volume) bool { return v.Path == path })
		if !created && !isOwnTmpfs(mountAt(own, path), host, in.Manager, in.ID) {
			return refusef("upgrade the source's agent, or remove that mount",
				"%s of container %s is a directory of the destination host, which the migration would overwrite", path, in.Name)
		}
	}
	return nil
}

// mountAt returns the uppermost mount at a path, or nil.
func mountAt(mounts []*procfs.Mount, path string) *procfs.Mount {
	for _, m := range slices.Backward(mounts) {
		if m.Mountpoint == path {
			return m
		}
	}
	return nil
}

// isOwnTmpfs reports a tmpfs that the host has not mounted, except in the state directory of the container.
func isOwnTmpfs(m *procfs.Mount, host []*procfs.Mount, manager, id string) bool {
	return m != nil && m.FSType == "tmpfs" && !slices.ContainsFunc(host, func(other *procfs.Mount) bool {
		return other.Major == m.Major && other.Minor == m.Minor && !inStateDirectory(other.Mountpoint, manager, id)
	})
}

// inStateDirectory reports a path that Podman or Docker keeps for a container, such as that of its /dev/shm.
func inStateDirectory(path, manager, id string) bool {
	return (manager == Podman || manager == Docker) && id != "" && strings.Contains(path, "/"+id+"/")
}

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
			return refusef(hintRuntimeDirectory, "%s, the RuntimeDirectory= of %s, already exists on the destination", dir, unit)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (s systemd) checkLayers(ctx context.Context, w *image.Workload, pid int, own, host []*procfs.Mount) error {
	p, err := show(ctx, w.Name)
	if err != nil {
		return err
	}
	root, expected := procfs.Process{PID: pid}.Path("root"), slices.Clone(w.Layers)
	for _, m := range own {
		expected = append(expected, m.Mountpoint)
	}
	for _, dir := range p.runtimeDirectories() { // a unit that started as a dependency may have written there
		found, err := unexpectedIn(root, dir, expected)
		if err == nil && found != "" {
			err = refusef(hintRuntimeDirectory, "%s appeared in the RuntimeDirectory= of %s when it was started on the destination", found, w.Name)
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
		if m := mountAt(own, dir); m == nil || !strings.Contains(m.Root, "/systemd-private-") && !isOwnTmpfs(m, host, Systemd, "") {
			return refusef("remove the setting that mounts it, or restart the service on the destination instead",
				"%s of %s is not private on the destination, and the migration would overwrite it", dir, w.Name)
		}
		if found, err := unexpectedIn(root, dir, expected); err != nil {
			return err
		} else if found != "" {
			return refusef("stop the units that share it there", "the private %s of %s already contains %s on the destination", dir, w.Name, found)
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
		if !e.IsDir() || !slices.ContainsFunc(expected, func(other string) bool { return below(path, other) }) {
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
