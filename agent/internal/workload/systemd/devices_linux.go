package systemd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// The engine carries no device nodes. A chroot such as Postfix's has the harmless ones, which the agent creates again.

func (d *description) findDevices(context.Context) error {
	for _, place := range d.plan.Of(migrate.DataCarried) {
		for _, name := range fhs.ChrootDevices {
			f, st, err := statRunFile(place.Path + "/dev/" + name)
			if ignoreMissing(err) != nil {
				return err
			}
			if err == nil && place.Contains(f.Path) && st.Mode&unix.S_IFMT == unix.S_IFCHR {
				d.spec.Devices = append(d.spec.Devices, f)
			}
		}
	}
	return nil
}

// lacksMknod reports that the agent is known to run without CAP_MKNOD.
func lacksMknod() bool {
	self, err := (procfs.Process{PID: os.Getpid()}).Status()
	return err == nil && self.CapEff&(1<<unix.CAP_MKNOD) == 0
}

func warnOfDevices(all []runFile) []migrate.Finding {
	if len(all) == 0 || !lacksMknod() {
		return nil
	}
	return []migrate.Finding{migrate.Findingf(migrate.CodeLost, "create them there afterwards, or give its agent CAP_MKNOD", "the destination cannot create the device nodes in %s", filepath.Dir(all[0].Path))}
}

// createDevices gives each node the numbers of this host's device of that name. It may be repeated.
func createDevices(all []runFile) error {
	if len(all) == 0 || lacksMknod() { // preflight has warned of that
		return nil
	}
	for _, f := range all {
		err := f.inParent(func(dir int, name string) error {
			var own unix.Stat_t
			if err := unix.Stat("/dev/"+name, &own); err != nil || !fhs.IsChrootDevice(f.Path) {
				return err
			}
			if err := unix.Mknodat(dir, name, unix.S_IFCHR, int(own.Rdev)); err != nil {
				return err
			}
			node, err := unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(node)
			var made unix.Stat_t
			if err := unix.Fstat(node, &made); err != nil || made.Rdev != own.Rdev { // the service may have replaced it
				return err
			}
			return errors.Join(unix.Fchownat(node, "", int(f.UID), int(f.GID), unix.AT_EMPTY_PATH), unix.Chmod(fmt.Sprint("/proc/self/fd/", node), f.Mode&0o666))
		})
		if ignoreMissing(err) != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("the device node %s: %w", f.Path, err)
		}
	}
	return nil
}
