package task

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// CheckRights reports what of an image is beyond the limit of its migration: a destination does not believe that the source has looked.
func CheckRights(c *kind.Check, o migrate.Options) {
	if c.Rights == nil { // root may be among the users
		c.CheckUsers(c.Image, o)
	}
	for _, what := range c.Rights.Check(c.Image) {
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "%s", what)
	}
}

// MayPlace says why the user of a limit could not give a socket's file its place.
func MayPlace(limit *rights.Limit, s unixsock.Staged) error {
	if limit == nil || s.Path() == "" {
		return nil
	}
	dir, err := limit.Find("/", string(s.Dir)+"/.", unix.O_DIRECTORY, unix.O_WRONLY)
	if err != nil {
		return fmt.Errorf("%s: %w", s.Dir, err)
	}
	defer unix.Close(dir)
	var st, there unix.Stat_t
	if unix.Fstat(dir, &st) != nil || st.Dev != s.DirDevice || st.Ino != s.DirInode {
		return fmt.Errorf("%s: %w", s.Dir, kind.ErrReplaced)
	}
	if unix.Fstatat(dir, string(s.Base), &there, unix.AT_SYMLINK_NOFOLLOW) == nil && !limit.HasUser(there.Uid) {
		return fmt.Errorf("%s: %w", s.Path(), rights.ErrNotHis)
	}
	return nil
}
