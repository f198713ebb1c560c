package file

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A borrowed directory is copied in place through another path, possibly by another container's migration.
// That copy is complete before the restore begins, so its files are opened by name and not compared.

func borrows(d *kind.TreeDump, path string) bool { return d.Borrowed != nil && d.Borrowed(path) }

// copiedWhole reports a path in a directory that is copied with all its content.
func copiedWhole(d *kind.TreeDump, path string) bool { return mirrors(d, path) || borrows(d, path) }

func isBorrowed(c *kind.Check, path string) bool {
	return c.Storage.Borrowed != nil && c.Storage.Borrowed(path)
}

func checkBorrowed(c *kind.Check, f *image.File) {
	checkDatabase(c, f)
	refuseLucene(c.Findings, c.Consent, c.Image, f)
	fd, st, err := look(c, f)
	if err == nil {
		unix.Close(fd)
	}
	switch {
	case !c.Frozen && (err == nil || errors.Is(err, os.ErrNotExist)): // the copy is not complete yet
	case err != nil:
		c.Block(migrate.CodeFileMissing, "try again", "%s has not arrived with its volume: %v", f.Path, err)
	case st.Mode&unix.S_IFMT != f.Identity.Mode&unix.S_IFMT:
		c.Block(migrate.CodeFileDiffers, "try again", "%s has arrived with another file type", f.Path)
	}
}
