package file

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// AttachLocalData adds a report on the files that the tree depends on, but does
// not have open, to an inventory. The tree may be running. foreign is as in datadir.Usage.
func AttachLocalData(d *kind.TreeDump, inventory *image.Image, copies stale.Store, remembered []string, foreign ...string) error {
	if d.Checkpoint {
		return nil
	}
	index := copies.Index()
	report := datadir.Inspect(inventory, d.ClocksRead, func(pid int) []string {
		line, _ := procfs.Process{PID: pid}.Read("cmdline") // it may have exited
		return strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
	}, index.Superseded)
	report.Remembered, report.Rekeys = remembered, d.Rekeys
	for _, path := range foreign {
		u := report.Paths[path]
		u.Foreign = true
		report.Paths[path] = u
	}
	for i := range inventory.Files {
		if f := &inventory.Files[i]; !index.Empty() && f.Identity != nil && f.Identity.Mode&unix.S_IFMT == unix.S_IFREG && index.Outdated(f.Path) {
			u := report.Paths[f.Path]
			u.Stale = true
			report.Paths[f.Path] = u
		}
	}
	if err := index.Err(); err != nil {
		return err
	}
	return report.Attach(inventory)
}

// carriesDirectoryOf reports a path inside a carried directory.
func carriesDirectoryOf(c *kind.Check, path string) bool {
	return datadir.Enclosing(c.Storage.Directories, path) != "" || c.Storage.Stale.Disposable(path)
}

// hintDirectory is the remedy for files that would stay behind in a directory.
func hintDirectory(dir string) string {
	if dir == "" {
		return "keep the program's files in a directory of their own and carry that, or use shared storage"
	}
	return "add " + migrate.CarryDirectoryFlag(dir)
}

// CheckLeftBehind reports the files that the tree would miss on this host.
func CheckLeftBehind(c *kind.Check) {
	CheckSiblings(c)
	checkArguments(c)
	var dirs []string
	for i := range c.Image.Processes {
		dirs = append(dirs, c.Image.Processes[i].Cwd)
	}
	working := slices.Clone(dirs)
	if c.Storage.Report != nil {
		for _, a := range c.Storage.Report.Arguments {
			dirs = append(dirs, a.Directory)
		}
	}
	slices.Sort(dirs)
	for _, dir := range slices.Compact(dirs) {
		if !carriesDirectoryOf(c, dir) {
			wantProbe(c, dir)
		}
	}
	checkOutdated(c, working, dirs)
	if err := c.Storage.Stale.Err(); err != nil {
		c.Block(migrate.CodeCarried, "make that path readable on the destination", "%v", err)
	}
}

// checkOutdated refuses to run the tree on a directory that an earlier migration left here. named are the
// directories of its command lines. The tree also uses its mounts, and the directories of its open files.
func checkOutdated(c *kind.Check, working, named []string) {
	if c.Storage.Stale.Empty() {
		return
	}
	dirs := slices.Concat(working, named)
	if w := c.Image.Workload; w != nil {
		dirs = append(dirs, w.Mounts...)
	}
	for i := range c.Image.Files {
		if f := &c.Image.Files[i]; f.Kind == image.FileDirectory {
			dirs = append(dirs, f.Path)
		} else if f.Identity != nil {
			dirs = append(dirs, filepath.Dir(f.Path))
		}
	}
	slices.Sort(dirs)
	var told []string
	for _, dir := range slices.Compact(dirs) {
		if carriesDirectoryOf(c, dir) || datadir.Enclosing(told, dir) != "" || !c.Storage.Stale.Has(dir) {
			continue
		}
		if slices.Contains(working, dir) || c.Storage.Stale.Within(dir) {
			told = append(told, dir)
			c.BlockUnless(c.Consent, migrate.CodeFileDiffers, hintDirectory(dir), "the process uses %s, which on the destination is an outdated copy left by an earlier migration", dir)
		}
	}
}

// hintStale is the remedy for stale files at or below a path. It changes their modification time, which ends the match with the record.
func hintStale(path string) string {
	return "do not carry it; if this copy is the current one, run \"find " + migrate.ShellQuote(path) + " -type f -exec touch {} +\" on the source"
}

// CheckSiblings reports the related files that the carried files would leave behind.
func CheckSiblings(c *kind.Check) {
	for _, f := range c.Lacking {
		checkSiblings(c, f)
	}
}

func checkSiblings(c *kind.Check, f *image.File) {
	if carriesDirectoryOf(c, f.Path) || f.Identity.Memory {
		return
	}
	u := c.Storage.Report.Usage(f.Path)
	if c.Image.Workload.Unit() { // the agent copies its run-time files
		u.Siblings = slices.DeleteFunc(slices.Clone(u.Siblings), c.Storage.Stale.Disposable)
	}
	switch {
	case f.Kind == image.FileDirectory && len(u.Siblings) > 0:
		c.Warn(migrate.CodeLost, hintDirectory(u.Directory), "files in %s that the process does not have open stay behind, such as %s", f.Path, someOf(u.Siblings))
	case len(u.Siblings) > 0:
		c.BlockUnless(c.Consent, migrate.CodeLost, hintDirectory(u.Directory), "the process writes to %s, and related files that it does not have open would stay behind, such as %s", f.Path, someOf(u.Siblings))
	case u.Linked:
		c.Warn(migrate.CodeDegraded, "carry a directory that contains all of them", "%s has other hard links, which stay behind", f.Path)
	}
}

// checkArguments warns of paths in the command lines that this host lacks.
func checkArguments(c *kind.Check) {
	if c.Storage.Report == nil {
		return
	}
	for _, a := range c.Storage.Report.Arguments {
		if carriesDirectoryOf(c, a.Path) || Comes(c, a.Path) {
			continue
		}
		err := c.Rights.Do(func() error {
			_, err := os.Stat(a.Path)
			return err
		})
		if errors.Is(err, fs.ErrNotExist) {
			hint := "create it on the destination"
			if a.Directory != "" && !carriesDirectoryOf(c, a.Directory) {
				hint += ", or " + hintDirectory(a.Directory)
			}
			c.Warn(migrate.CodeFileMissing, hint, "the command line names %s, which does not exist on the destination", a.Path)
		}
	}
}
