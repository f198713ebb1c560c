package workload

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// A bind is a path of the host that is mounted in a container.
type bind struct {
	Source, Path string
	Writable     bool
	Filled       bool // a directory whose content the destination must provide
}

// describeBind warns of a writable directory that is not carried.
func (d *Description) describeBind(source, path string, writable bool, o migrate.Options) (bind, error) {
	b := bind{Source: source, Path: filepath.Clean(path), Writable: writable}
	if filled, err := hasEntries(source); !filled || slices.ContainsFunc(o.CarryDirectories, func(dir string) bool { return below(b.Path, dir) }) {
		return b, err
	}
	if b.Filled = !o.AllowDegraded; writable {
		d.Warnings = append(d.Warnings, migrate.Findingf(migrate.CodeLost, "unless it is on shared storage, use "+migrate.CarryDirectoryFlag(b.Path),
			"the bind mount at %s is not copied: the container will see the destination's %s", b.Path, source))
	}
	return b, nil
}

// describeBinds is for runc and containerd, which add no bind mounts of their own to a bundle.
func (d *Description) describeBinds(bundle string, mounts []ociMount, o migrate.Options) (binds []bind, err error) {
	for _, m := range mounts {
		if m.Type != "bind" && !slices.Contains(m.Options, "bind") && !slices.Contains(m.Options, "rbind") {
			continue
		}
		if !filepath.IsAbs(m.Source) {
			m.Source = filepath.Join(bundle, m.Source)
		}
		readOnly := slices.Contains(m.Options, "ro") || slices.Contains(m.Options, "rro")
		b, err := d.describeBind(m.Source, m.Destination, !readOnly, o)
		if err != nil {
			return nil, err
		}
		binds = append(binds, b)
	}
	return binds, nil
}

// hasEntries reports whether a path is a directory that is not empty.
func hasEntries(path string) (bool, error) {
	dir, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOTDIR) {
		return false, nil
	} else if err != nil {
		return false, unlessGone(err)
	}
	defer dir.Close()
	if _, err = dir.Readdirnames(1); errors.Is(err, io.EOF) {
		return false, nil
	}
	return err == nil, err
}

// checkBinds refuses a bind mount that would lose its content. Docker creates a missing path as an empty directory.
func checkBinds(binds []bind) error {
	for _, b := range binds {
		if _, err := os.Lstat(b.Source); unlessGone(err) != nil {
			return err
		} else if err != nil {
			return refusef("create, copy or mount it there", "%s, which the container mounts at %s, does not exist on the destination", b.Source, b.Path)
		}
		if !b.Filled {
			continue
		}
		if filled, err := hasEntries(b.Source); err != nil {
			return err
		} else if !filled {
			hint := "copy or mount its content there, or accept the loss with --allow-degraded"
			if b.Writable {
				hint += ", or add " + migrate.CarryDirectoryFlag(b.Path)
			}
			return refusef(hint, "%s, which the container mounts at %s, is empty on the destination", b.Source, b.Path)
		}
	}
	return nil
}
