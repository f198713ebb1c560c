package file

import (
	"cmp"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/stage"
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
		c.Warn(migrate.CodeCarried, "", "directory %s (%d files, %d MiB) is copied to the destination, where its inode numbers change%s", tree.Path, tree.Files, (tree.Bytes+1<<20-1)>>20, replaces)
	}
}

func checkConflicts(c *kind.Check, g *replace.Guard) {
	if len(g.Mounts) > 0 {
		c.Block(migrate.CodeFileDiffers, "unmount them", "%s contains mount points on the destination: %s", g.Path, someOf(g.Mounts))
	}
	if len(g.Extra) > 0 {
		c.Block(migrate.CodeFileDiffers, "move or delete them on the destination", "carrying %s would delete files that only the destination has: %s", g.Path, listOf(g.Extra, maxConflicts))
	}
	switch {
	case len(g.Differing) == 0:
	case c.Carry == migrate.CarryOverwrite:
		c.Warn(migrate.CodeCarried, "", "files that differ on the destination are replaced: %s", listOf(g.Differing, maxConflicts))
	default:
		c.Block(migrate.CodeFileDiffers, "move them away on the destination, or replace them (--carry-files=overwrite)", "carrying %s would replace files that differ on the destination: %s", g.Path, listOf(g.Differing, maxConflicts))
	}
	if !g.Exists {
		return
	}
	pids, _ := procfs.All()
	for _, pid := range slices.DeleteFunc(pids, func(pid int) bool { return pid == os.Getpid() }) {
		checkUser(c, procfs.Process{PID: pid}, g)
	}
}

// maxConflicts is the number of paths that a finding lists.
const maxConflicts = 20

// checkUser looks at how a process of this host uses a directory that is to be replaced.
func checkUser(c *kind.Check, p procfs.Process, g *replace.Guard) {
	inside := func(path, link string) bool { return datadir.Contains(g.Path, path) && kind.SamePath(path, link) }
	switch cwd, _ := p.Link("cwd"); {
	case !inside(cwd, p.Path("cwd")):
	case cwd == g.Path:
		g.InPlace = true
	default:
		c.Warn(migrate.CodeCarried, "have it change into the directory again", "the working directory of process %d on the destination, %s, is replaced", p.PID, cwd)
	}
	links, _ := p.FDLinks() // it may have exited
	for _, l := range links {
		if !inside(l.Target, l.Path) {
			continue
		}
		if info, err := p.FDInfo(l.FD); err != nil || info.Flags&unix.O_ACCMODE == unix.O_RDONLY {
			continue
		}
		report := c.Block
		if c.Carry == migrate.CarryOverwrite {
			report = c.Warn
		}
		report(migrate.CodeFileNotShared, "stop that process, or accept that its later writes are lost (--carry-files=overwrite)", "process %d on the destination has %s open for writing, which the migration replaces", p.PID, l.Target)
		return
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
		case fs.Flags&unix.ST_RDONLY != 0:
			c.Block(migrate.CodeCarried, "mount it read-write, or choose another host", "%s is read-only on the destination", n.dir)
		case fs.Blocks > 0 && n.bytes > free:
			c.Block(migrate.CodeMemory, hint, "the carried files need %d MiB of space, but only %d MiB are free in %s on the destination", (n.bytes+1<<20-1)>>20, free>>20, n.dir)
		case fs.Files > 0 && n.files > fs.Ffree:
			c.Block(migrate.CodeMemory, hint, "the carried files need %d inodes, but only %d are free in %s on the destination", n.files, fs.Ffree, n.dir)
		}
	}
}

// checkCopied reports the consequences of carrying a file that the tree has open.
func checkCopied(c *kind.Check, f *image.File) {
	if f.Identity.ByNumber {
		refuseSQLite(c.Findings, c.AllowDegraded, f.Path)
	}
	if f.Identity.Holder != 0 {
		c.Warn(migrate.CodeCarried, "", "process %d stays on the source and also has %s open: the two copies will diverge", f.Identity.Holder, f.Path)
	}
}
