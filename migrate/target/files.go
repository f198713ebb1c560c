package target

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
)

// checkedFile is what must not have changed for a file that was checked once to
// be the right one still.
type checkedFile struct {
	path          string
	device, inode uint64
	written       bool
	bytes, mtime  int64 // of one that is only read: its content may have decided
}

func checkedFileOf(f *image.File) checkedFile {
	id := f.Identity
	c := checkedFile{path: f.Path, device: id.Device, inode: id.Inode, written: id.Written}
	if !id.Written && id.Mode&unix.S_IFMT == unix.S_IFREG {
		c.bytes, c.mtime = id.Bytes, id.MTime
	}
	return c
}

// noteChecked remembers the files that this host has in the right version. What there is no room for is checked again.
func (s *Shell) noteChecked(files []image.File) {
	for i := range files {
		if f := &files[i]; f.Identity != nil && !f.Carried && s.seen.Has(f) && !s.checked[checkedFileOf(f)] && s.paths.Take(f.Path) {
			s.checked[checkedFileOf(f)] = true
		}
	}
}

// newCheck is the host's, which remembers what it looks at for who opens it.
func (s *Shell) newCheck(ctx context.Context) *resource.Check {
	c := s.host.newCheck(ctx, s.config.Inventory, s.config.Options, s.rights)
	c.Seen, c.Storage = s.seen, s.storage.Storage
	return c
}

// checkFiles checks those that the process has opened or mapped since preflight
// as that has checked the others. frozen says that the process stands still.
func (s *Shell) checkFiles(ctx context.Context, files []image.File, frozen bool) error {
	c := s.newCheck(ctx)
	c.Frozen, c.Carry = frozen, migrate.CarryNone // what goes along is known
	c.Storage.Report = nil
	for i := range files {
		if f := &files[i]; f.Identity != nil && !f.Carried && !s.stage.Has(f.Path) && (!s.checked[checkedFileOf(f)] || !s.seen.Still(f)) {
			c.CheckNamed(f)
		}
	}
	if err := blocked(c); err != nil {
		return err
	}
	s.noteChecked(files)
	return nil
}

// checkRights comes before anything is done that an image says.
func (s *Shell) checkRights(ctx context.Context, m *image.Image) error {
	c := s.host.newCheck(ctx, m, s.config.Options, s.rights)
	c.CheckRights(s.config.Options)
	return blocked(c)
}

// beyondRights is the error of what a limit has found.
func beyondRights(found []string) error {
	if len(found) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %s", strings.Join(found, "; "), migrate.HintUnlimited)
}

// checkState checks an image's unix sockets, and where its connections are at home: the process may have others by now than
// it had at preflight, and so may the host.
func (s *Shell) checkState(ctx context.Context, m *image.Image) error {
	c := s.host.newCheck(ctx, m, s.config.Options, s.rights)
	c.Frozen, c.Storage = true, s.storage.Storage
	for i := range m.Files {
		if m.Files[i].Kind == image.FileSocket {
			c.CheckFile(&m.Files[i])
		}
	}
	c.CheckHomes()
	return blocked(c)
}

func blocked(c *resource.Check) error {
	if len(c.Blockers) == 0 {
		return nil
	}
	c.Shorten()
	var all []string
	for _, b := range c.Blockers {
		all = append(all, b.String())
	}
	return fmt.Errorf("the process or the destination has changed since preflight: %s", strings.Join(all, "; "))
}

// noteInventory remembers the files of the inventory that a check has found here.
func (s *Shell) noteInventory(c *resource.Check) {
	s.noteChecked(slices.DeleteFunc(slices.Clone(s.config.Inventory.Files), func(f image.File) bool { return c.Lacks(f.Path) }))
}
