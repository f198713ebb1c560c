package file

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// AddListed adds a summary of the carried directories to an inventory, so that
// the destination can compare them with what it has. inTree reports the processes that migrate.
func AddListed(d *kind.TreeDump, m *image.Image, copies stale.Store, inTree func(pid int) bool) error {
	var dirs []string
	for _, dir := range d.Directories {
		place, err := filepath.EvalSymlinks(dir)
		switch info, statErr := os.Stat(dir); {
		case err != nil || statErr != nil || !info.IsDir():
			d.Block(migrate.CodeFileGone, "name an existing directory", "cannot carry %s: it is not a directory on the source", dir)
		case place != dir:
			d.Block(migrate.CodeFileGone, "name "+place+" instead, and create the same link on the destination", "cannot carry %s: its path contains a symbolic link", dir)
		case datadir.Enclosing(d.Directories, dir) == dir && !slices.Contains(dirs, dir):
			dirs = append(dirs, dir)
		}
	}
	index := copies.Index()
	for _, dir := range dirs {
		if index.Within(dir) {
			d.Block(migrate.CodeCarried, hintStale(dir), "cannot carry %s: on the source it holds a stale copy left by an earlier migration", dir)
		}
	}
	open := make(map[kind.FileID]bool)
	for i := range m.Files {
		if id := m.Files[i].Identity; id != nil {
			open[kind.FileID{Device: id.Device, Inode: id.Inode}] = true
		}
	}
	found, err := replace.Describe(dirs, func(device, inode uint64) bool { return open[kind.FileID{Device: device, Inode: inode}] })
	if errors.Is(err, fsmeta.ErrTooMany) {
		d.Block(migrate.CodeCarried, "carry only the directories that change and copy the rest beforehand, or use shared storage", "%v", fsmeta.ErrTooMany)
		return nil
	}
	if err != nil {
		return fmt.Errorf("listing the carried directories: %w", err)
	}
	if err := index.Err(); err != nil {
		return err
	}
	m.Trees = found.Trees
	if len(found.Mounts) > 0 {
		d.Block(migrate.CodeCarried, "carry its subdirectories separately", "a carried directory contains mount points: %s", someOf(found.Mounts))
	}
	if len(found.Protected) > 0 {
		d.BlockUnless(d.Consent, migrate.CodeDegraded, "clear them with chattr -ia and set them again on the destination", "the immutable and append-only flags are not carried: %s", someOf(found.Protected))
	}
	found.Devices = slices.DeleteFunc(found.Devices, func(path string) bool { // the agent creates those of a unit's chroot
		return d.Manager != 0 && fhs.IsChrootDevice(path) && slices.Contains(d.Directories, filepath.Dir(filepath.Dir(path)))
	})
	if len(found.Devices) > 0 {
		d.Warn(migrate.CodeLost, "create them on the destination afterwards", "device nodes are not carried: %s", someOf(found.Devices))
	}
	if slices.Sort(found.Linked); len(found.Linked) > 0 {
		d.Warn(migrate.CodeDegraded, "carry the directories of the other links too", "hard links outside the carried directories stay behind: %s", someOf(found.Linked))
	}
	uses, err := found.Uses()
	if err != nil {
		return fmt.Errorf("looking for other users of the carried directories: %w", err)
	}
	if at := slices.IndexFunc(uses, func(u replace.Use) bool { return u.Regular && !inTree(u.PID) }); at >= 0 {
		d.Warn(migrate.CodeCarried, kind.HintOther(uses[at].PID, "stop that process first, or migrate it too with --with"), "%v in a carried directory, and stays on the source: the two copies will diverge", uses[at])
	}
	return nil
}

// mirrors reports a path in a directory that is being carried (package mirror).
func mirrors(d *kind.TreeDump, path string) bool { return datadir.Enclosing(d.Mirrored, path) != "" }
