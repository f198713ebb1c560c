package kubernetes

import (
	"cmp"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// The IPAM plugin host-local has a file for each address in use, which names the sandbox. It releases an address by that
// content, so a file with another content stays.
const (
	defaultIPAMDir = "/var/lib/cni/networks"
	reservedBy     = "pagurus-alias"
)

// reservations is a directory with a symbolic link to each reserved file, named after its address. It is a stored format.
type reservations string

func (r reservations) link(a netip.Addr) string { return filepath.Join(string(r), a.String()) }

// add reserves the address of a sandbox. It returns false unless a network below one of the plugin's directories has allocated it.
func (r reservations) add(a netip.Addr, sandboxID string, dirs []string) (reserved bool, err error) {
	for _, dir := range dirs {
		files, err := filepath.Glob(filepath.Join(dir, "*", a.String()))
		for i := 0; i < len(files) && !reserved && err == nil; i++ {
			err = withOwner(files[i], func(owner string) error {
				if reserved = owner == sandboxID || owner == reservedBy; !reserved {
					return nil
				}
				if err := cmp.Or(os.MkdirAll(string(r), 0o700), procfs.UnlessGone(os.Remove(r.link(a))), os.Symlink(files[i], r.link(a))); err != nil {
					return err
				}
				return atomicfile.Write(files[i], []byte(reservedBy), 0o600)
			})
		}
		if reserved || err != nil {
			return reserved, err
		}
	}
	return false, nil
}

// renew reports whether an address is still reserved. It restores a file that a reboot has removed.
func (r reservations) renew(a netip.Addr) (reserved bool, err error) {
	file, err := os.Readlink(r.link(a))
	if err != nil {
		return false, procfs.UnlessGone(err)
	}
	err = withOwner(file, func(owner string) error {
		if reserved = owner == reservedBy || owner == ""; owner != "" {
			return nil
		}
		return atomicfile.Write(file, []byte(reservedBy), 0o600)
	})
	return reserved, err
}

// except lists the reserved addresses other than some.
func (r reservations) except(wanted []netip.Addr) (others []netip.Addr, err error) {
	links, err := os.ReadDir(string(r))
	for _, link := range links {
		if a, invalid := netip.ParseAddr(link.Name()); invalid == nil && !slices.Contains(wanted, a) {
			others = append(others, a)
		}
	}
	return others, procfs.UnlessGone(err)
}

func (r reservations) release(a netip.Addr) error {
	file, err := os.Readlink(r.link(a))
	if err != nil {
		return err
	}
	return withOwner(file, func(owner string) error {
		if owner == reservedBy {
			if err := os.Remove(file); err != nil {
				return err
			}
		}
		return os.Remove(r.link(a))
	})
}

// withOwner calls f under the plugin's lock. The owner of a free address is empty.
func withOwner(file string, f func(owner string) error) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	lock, err := os.OpenFile(filepath.Join(filepath.Dir(file), "lock"), os.O_RDONLY|os.O_CREATE, 0o750)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return &os.PathError{Op: "flock", Path: lock.Name(), Err: err}
	}
	content, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	owner, _, _ := strings.Cut(string(content), "\r\n")
	return f(owner)
}
