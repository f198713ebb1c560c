package target

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// A fileSet checks the files that the tree needs on this host, stages those that
// are carried, and holds the shared memory objects.
type fileSet struct {
	*reservation
	memory *memory

	objects []*os.File
	known   []image.Object // the last description of each object

	seen    *kind.Seen
	checked map[checkedFile]bool
	paths   kind.PathBudget // bounds checked

	storage  storage
	stage    *stage.Stage
	finished map[int]image.Object // staged files, as finishFiles left them
	visible  lifecycle.Visible    // names to remove if the machine crashes
	left     bool                 // some staged files could not be removed
}

// close closes the descriptors. Staged files remain until the decision.
func (set *fileSet) close() error {
	var errs []error
	for _, o := range set.objects {
		errs = append(errs, o.Close())
	}
	if set.stage != nil {
		errs = append(errs, set.stage.Close())
	}
	set.objects = nil
	return errors.Join(append(errs, set.storage.mirror.Close())...)
}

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
func (set *fileSet) noteChecked(files []image.File) {
	for i := range files {
		if f := &files[i]; f.Identity != nil && !f.Carried && set.seen.Has(f) && !set.checked[checkedFileOf(f)] && set.paths.Take(f.Path) {
			set.checked[checkedFileOf(f)] = true
		}
	}
}

// newCheck is the host's, which remembers what it looks at for who opens it.
func (set *fileSet) newCheck(ctx context.Context) *kind.Check {
	c := set.host.newCheck(ctx, set.config.Inventory, set.config.Options, set.rights)
	c.Seen, c.Storage = set.seen, set.storage.Storage
	return c
}

// checkFiles checks those that the process has opened or mapped since preflight
// as that has checked the others. frozen says that the process stands still.
func (set *fileSet) checkFiles(ctx context.Context, files []image.File, frozen bool) error {
	c := set.newCheck(ctx)
	c.Frozen, c.Carry = frozen, migrate.CarryNone // what goes along is known
	c.Storage.Report = nil
	changed := make([]bool, len(files))
	_ = kind.InParallel(len(files), func(i int) error { // never fails
		f := &files[i]
		changed[i] = f.Identity != nil && !f.Carried && (!set.checked[checkedFileOf(f)] || !set.seen.Still(f))
		return nil
	})
	if !slices.Contains(changed, true) {
		return nil
	}
	for i := range files {
		if f := &files[i]; changed[i] && !set.stage.Has(f.Path) {
			lifecycle.CheckNamed(c, f)
		}
	}
	if err := blocked(c); err != nil {
		return err
	}
	set.storage.Appends = c.Storage.Appends
	set.noteChecked(files)
	return nil
}

// beyondRights is the error of what a limit has found.
func beyondRights(found []string) error {
	if len(found) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %s", strings.Join(found, "; "), migrate.HintUnlimited)
}

func blocked(c *kind.Check) error {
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
func (set *fileSet) noteInventory(c *kind.Check) {
	set.noteChecked(slices.DeleteFunc(slices.Clone(set.config.Inventory.Files), func(f image.File) bool { return file.Lacks(c, f.Path) }))
}
