package file

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// CheckTrees decides which directories are carried, and whether they may replace what is here.
func CheckTrees(c *kind.Check) {
	c.Storage.Trees = nil
	for i := range c.Image.Trees {
		tree := &c.Image.Trees[i]
		if datadir.Enclosing(c.Storage.Directories, tree.Path) != tree.Path || tree.Path == "" || c.Storage.Mirrors(tree.Path) {
			c.Block(migrate.CodeNotAllowed, "check the source's agent", "the source offers the directory %s, which the migration does not name", tree.Path)
			continue
		}
		if sharesTree(c, tree) {
			continue
		}
		g, err := replace.NewGuard(tree, c.Storage.Stale)
		if err != nil {
			c.Block(migrate.CodeFileDiffers, "move it away on the destination", "cannot replace %s on the destination: %v", tree.Path, err)
			continue
		}
		c.Storage.Trees, c.Storage.Replaces = append(c.Storage.Trees, g), c.Storage.Replaces || g.Exists
		checkConflicts(c, g)
		replaces := ""
		if g.Stale > 0 {
			replaces = "; it replaces the copy that an earlier migration left there"
		}
		c.Warn(migrate.CodeCarried, "", "directory %s (%s, %d MiB) is copied to the destination, where its inode numbers change%s", tree.Path, fileCount(int(tree.Files)), (tree.Bytes+1<<20-1)>>20, replaces)
	}
}

func checkConflicts(c *kind.Check, g *replace.Guard) {
	if len(g.Mounts) > 0 {
		c.Block(migrate.CodeFileDiffers, "unmount them", "%s contains mount points on the destination: %s", g.Path, someOf(g.Mounts))
	}
	ownData := setAside(c, g) || blockOwnData(c, g)
	if len(g.Extra) > 0 && !ownData {
		c.Block(migrate.CodeFileDiffers, hintAside+", or move or delete them on the destination", "carrying %s would delete files that only the destination has: %s", g.Path, listOf(g.Extra, maxConflicts))
	}
	switch {
	case len(g.Differing) == 0 || ownData:
	case c.Carry == migrate.CarryOverwrite:
		c.Warn(migrate.CodeCarried, "", "files that differ on the destination are replaced: %s", listOf(g.Differing, maxConflicts))
	default:
		c.Block(migrate.CodeFileDiffers, hintAside+", or replace them (--carry-files=overwrite)", "carrying %s would replace files that differ on the destination: %s", g.Path, listOf(g.Differing, maxConflicts))
	}
	if len(g.Protected) > 0 {
		c.Block(migrate.CodeCarried, "clear the flags there with chattr -ia", "cannot replace immutable or append-only files on the destination: %s", someOf(g.Protected))
	}
	if len(g.Mounts) == 0 {
		blockObstacle(c, g.CheckBinds())
	}
	uses, err := g.Uses()
	if err != nil {
		c.Block(migrate.CodeFileNotShared, "try again", "cannot tell whether %s is in use on the destination: %v", g.Path, err)
	}
	if at := slices.IndexFunc(uses, func(u replace.Use) bool { return u.Hidden }); at >= 0 {
		c.Warn(migrate.CodeCarried, "make sure that it does not", "cannot tell whether process %d on the destination uses %s: the agent may not inspect it", uses[at].PID, g.Path)
	}
	g.InPlace = g.InPlace || slices.ContainsFunc(uses, func(u replace.Use) bool { return u.Top })
	if o := g.Conflict(uses, c.Storage.Own); o != nil {
		c.Block(migrate.CodeFileNotShared, o.Hint, "%s", o.Detail)
	}
}

const hintAside = "add " + migrate.SetAsideFlag + " to keep the destination's data under another name"

// setAside reports whether the destination's own data in a directory is kept under another name.
func setAside(c *kind.Check, g *replace.Guard) bool {
	if c.Storage.SetAside == "" || !g.HasOwnData() {
		return false
	}
	warnAside(c, g.Path, g.SetAside(c.Storage.SetAside))
	return true
}

func warnAside(c *kind.Check, path, aside string) {
	c.Warn(migrate.CodeCarried, "delete it there when you no longer need it", "at the commit, the destination's own data in %s is set aside as %s", path, aside)
}

// blockOwnData reports the destination's own data in a directory of a unit. Installing a database server creates such data.
func blockOwnData(c *kind.Check, g *replace.Guard) bool {
	conflicts := g.Extra
	if c.Carry != migrate.CarryOverwrite {
		conflicts = slices.Concat(g.Differing, g.Extra)
	}
	if w := c.Image.Workload; len(conflicts) == 0 || !w.Unit() || !slices.Contains(w.Carried, g.Path) {
		return false
	}
	// The directory itself stays, because it may be a mount point.
	command := fmt.Sprintf(`old=$(mktemp -d %s) && find %s -mindepth 1 -maxdepth 1 -exec mv -t "$old" {} +`, migrate.ShellQuote(g.Path+".old-XXXX"), migrate.ShellQuote(g.Path))
	c.Block(migrate.CodeFileDiffers, hintAside+", or set it aside there with `"+command+"`",
		"the destination has data of its own in %s, which the unit's data would replace: %s", g.Path, someOf(conflicts))
	return true
}

// maxConflicts is the number of paths that a finding lists.
const maxConflicts = 20

// checkPublishing reports what would keep carried files from being renamed into place after the commit.
func checkPublishing(c *kind.Check) {
	dirs := make(map[string]bool)
	var errs []error
	for _, f := range c.Lacking {
		dirs[stage.NearestDirectory(f.Path)] = true
		errs = append(errs, replace.CheckEntry(f.Path))
	}
	for _, g := range c.Storage.Trees {
		if !g.InPlace {
			dirs[stage.NearestDirectory(g.Path)] = true
		} else if len(g.Protected) == 0 { // checkConflicts reports those
			dirs[g.Path] = true
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		errs = append(errs, replace.CheckDirectory(dir))
	}
	for _, err := range errs {
		blockObstacle(c, err)
	}
}

// blockObstacle reports the error of one of package replace's checks, if there is one.
func blockObstacle(c *kind.Check, err error) {
	if o, ok := errors.AsType[*replace.Obstacle](err); ok {
		c.Block(migrate.CodeCarried, o.Hint, "%s", o.Detail)
	} else if err != nil {
		c.Block(migrate.CodeCarried, "make it accessible to the destination's agent", "%v", err)
	}
}

// checkSpace compares what is carried with the free space of each file system.
// An old copy is deleted only after the migration, so it frees nothing.
func checkSpace(c *kind.Check) {
	type need struct {
		dir          string
		bytes, files uint64
	}
	needs := make(map[uint64]need) // by device
	add := func(path string, bytes, files uint64) {
		var st unix.Stat_t
		dir := stage.NearestDirectory(path)
		_ = unix.Stat(dir, &st) // a failure shows when the first file is created
		n := needs[st.Dev]
		needs[st.Dev] = need{cmp.Or(n.dir, dir), n.bytes + bytes, n.files + files}
	}
	for _, f := range c.Lacking {
		add(f.Path, f.Identity.Held, 1)
	}
	for _, tree := range c.Image.Trees {
		if c.Storage.Mirrors(tree.Path) {
			add(tree.Path+"/file", tree.Bytes, tree.Files)
		}
	}
	const hint = "free disk space on the destination, or choose another host"
	for _, n := range needs {
		var fs unix.Statfs_t
		if unix.Statfs(n.dir, &fs) != nil {
			continue
		}
		switch free := fs.Bavail * uint64(fs.Bsize); {
		case fs.Flags&unix.ST_RDONLY != 0: // checkPublishing reports it
		case fs.Blocks > 0 && n.bytes > free:
			c.Block(migrate.CodeMemory, hint, "the carried files need %d MiB of space, but only %d MiB are free in %s on the destination", (n.bytes+1<<20-1)>>20, free>>20, n.dir)
		case fs.Files > 0 && n.files > fs.Ffree:
			c.Block(migrate.CodeMemory, hint, "the carried files need %d inodes, but only %d are free in %s on the destination", n.files, fs.Ffree, n.dir)
		}
	}
}

// checkCopied reports the consequences of carrying a file that the tree has open.
func checkCopied(c *kind.Check, f *image.File) {
	checkDatabase(c, f)
	refuseLucene(c.Findings, c.Consent, c.Image, f)
	if f.Identity.Holder != 0 {
		c.Warn(migrate.CodeCarried, "", "process %d stays on the source and also has %s open: the two copies will diverge", f.Identity.Holder, f.Path)
	}
}
