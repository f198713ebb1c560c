package replace

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// HasOwnData reports entries that are not known to be stale or equal to the source's.
func (g *Guard) HasOwnData() bool { return len(g.Differing)+len(g.Extra)+len(g.unverified) > 0 }

// SetAside has the old content kept, and returns where it will be.
func (g *Guard) SetAside(migration string) string {
	if g.Aside = fhs.Aside(g.Path, migration); g.mountPoint {
		g.Aside = fhs.AsideWithin(g.Path, migration)
	}
	return g.Aside
}

// keepAside gives the old content its lasting name. It may be repeated.
func (s *Swap) keepAside(parent int) error {
	to, err := fsmeta.Open(unix.AT_FDCWD, filepath.Dir(string(s.Aside)), unix.O_PATH|unix.O_DIRECTORY)
	if err == nil {
		err = errors.Join(ignoreAbsent(unix.Renameat(parent, s.trash(), to, filepath.Base(string(s.Aside)))), unix.Close(to))
	}
	if err != nil {
		return fmt.Errorf("the destination's own data of %s could not be renamed, and is in %s: %w", s.Path, filepath.Join(s.Parent(), s.trash()), err)
	}
	return nil
}

// copyMeta gives a directory that keeps old entries the owner and mode of the one that had them.
func (s *Swap) copyMeta(from, to int) error {
	if s.Aside == nil {
		return nil
	}
	info, err := fsmeta.Stat(from, "")
	if err != nil {
		return err
	}
	meta, err := fsmeta.Read(from, &info)
	if err != nil {
		return err
	}
	return meta.Apply(to)
}
