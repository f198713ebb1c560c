package workload

import (
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// listBinds notes the bind mounts that the destination must have: those that the storage plan neither carries nor compares.
func (o *outgoing) listBinds(plan *storage.Plan) error {
	m, options := o.sandbox.Main(), &o.config.Options
	for _, b := range m.Mounted {
		if plan.Accounts(b.Source) {
			continue
		}
		bind := sandbox.Bind{Source: b.Source, Path: b.Path, Writable: b.Writable}
		if plan.Released && !slices.ContainsFunc(options.CarryDirectories, func(dir string) bool { return sandbox.Below(b.Path, dir) }) {
			filled, err := hasEntries(b.Source)
			if err != nil {
				return err
			}
			if bind.Filled = filled && !options.Accepts(migrate.CodeLost); b.Writable {
				m.Warn(migrate.CodeLost, "unless it is on shared storage, upgrade the destination and the coordinators, or use "+migrate.CarryDirectoryFlag(b.Path),
					"the bind mount at %s is not copied: the container will see the destination's %s", b.Path, b.Source)
			}
		}
		m.Binds = append(m.Binds, bind)
	}
	return nil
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

// checkBinds refuses a bind mount that would lose its content. Docker creates a missing path as an empty directory.
func checkBinds(binds []sandbox.Bind) error {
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
			hint := "copy or mount its content there, or accept the loss with --accept lost"
			if b.Writable {
				hint += ", or add " + migrate.CarryDirectoryFlag(b.Path)
			}
			return sandbox.Refusef(hint, "%s, which the container mounts at %s, is empty on the destination", b.Source, b.Path)
		}
	}
	return nil
}
