package container

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Bind is a path of the host that is mounted in a container.
type Bind struct {
	Source, Path string
	Writable     bool
	Filled       bool // a directory whose content the destination must provide
}

// DescribeBind warns of a writable directory that is not carried.
func DescribeBind(member *sandbox.Member, source, path string, writable bool, o migrate.Options) (Bind, error) {
	b := Bind{Source: source, Path: filepath.Clean(path), Writable: writable}
	if member.Binds == nil {
		member.Binds = make(map[string]string)
	}
	member.Binds[b.Path] = source
	if filled, err := hasEntries(source); !filled || slices.ContainsFunc(o.CarryDirectories, func(dir string) bool { return sandbox.Below(b.Path, dir) }) {
		return b, err
	}
	if b.Filled = !o.AllowDegraded; writable {
		member.Warn(migrate.CodeLost, "unless it is on shared storage, use "+migrate.CarryDirectoryFlag(b.Path),
			"the bind mount at %s is not copied: the container will see the destination's %s", b.Path, source)
	}
	return b, nil
}

// DescribeBinds is for runc and containerd, which add no bind mounts of their own to a bundle.
func DescribeBinds(member *sandbox.Member, bundle string, mounts []specs.Mount, o migrate.Options) (binds []Bind, err error) {
	for _, m := range mounts {
		if !oci.IsBind(m) {
			continue
		}
		if !filepath.IsAbs(m.Source) {
			m.Source = filepath.Join(bundle, m.Source)
		}
		readOnly := slices.Contains(m.Options, "ro") || slices.Contains(m.Options, "rro")
		b, err := DescribeBind(member, m.Source, m.Destination, !readOnly, o)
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
		return false, procfs.UnlessGone(err)
	}
	defer dir.Close()
	if _, err = dir.Readdirnames(1); errors.Is(err, io.EOF) {
		return false, nil
	}
	return err == nil, err
}

// CheckBinds refuses a bind mount that would lose its content. Docker creates a missing path as an empty directory.
func CheckBinds(binds []Bind) error {
	for _, b := range binds {
		if _, err := os.Lstat(b.Source); procfs.UnlessGone(err) != nil {
			return err
		} else if err != nil {
			return sandbox.Refusef("create, copy or mount it there", "%s, which the container mounts at %s, does not exist on the destination", b.Source, b.Path)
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
			return sandbox.Refusef(hint, "%s, which the container mounts at %s, is empty on the destination", b.Source, b.Path)
		}
	}
	return nil
}
