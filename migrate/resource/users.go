package resource

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// CheckUsers reports the first thread of an image that is of another user than those that a migration is limited to, or has rights
// of root. The source does not stop such a process.
func (f *Findings) CheckUsers(m *image.Image, o migrate.Options) {
	for i := range m.Processes {
		p := &m.Processes[i]
		for j := range p.Threads {
			c := &p.Threads[j].Credentials
			if blocker, is := o.Forbids(p.PID, c.UIDs[:]); is {
				f.Blockers = append(f.Blockers, blocker)
				return
			}
			if o.Unprivileged() && (c.Permitted|c.Inherit != 0 || slices.Contains(c.GIDs[:], 0) || slices.Contains(c.Groups, 0)) {
				f.Blockers = append(f.Blockers, migrate.Findingf(migrate.CodeNotAllowed, migrate.HintUnlimited, "process %d has capabilities or is in the root group", p.PID))
				return
			}
		}
	}
}

// CheckRights reports what of an image is beyond the limit of its migration: a destination does not believe that the source has looked.
func (c *Check) CheckRights(o migrate.Options) {
	if c.Rights == nil { // root may be among the users
		c.CheckUsers(c.Image, o)
	}
	for _, what := range c.Rights.Check(c.Image) {
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "%s", what)
	}
}

// mayOpen reports, as a blocker, too, whether a path is not closed to the user of a limit.
func (c *Check) mayOpen(path string, flags int) bool {
	if c.Rights == nil {
		return true
	}
	fd, err := c.Rights.Find("/", path, 0, flags)
	if err == nil {
		unix.Close(fd)
	}
	if errors.Is(err, rights.ErrNotHis) {
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "%s: %v there", path, rights.ErrNotHis)
	}
	return !errors.Is(err, rights.ErrNotHis)
}

// mayPlace says why the user of a limit could not give a socket's file its place.
func mayPlace(limit *rights.Limit, s unixsock.Staged) error {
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
		return fmt.Errorf("%s: %w", s.Dir, errReplaced)
	}
	if unix.Fstatat(dir, string(s.Base), &there, unix.AT_SYMLINK_NOFOLLOW) == nil && !limit.HasUser(there.Uid) {
		return fmt.Errorf("%s: %w", s.Path(), rights.ErrNotHis)
	}
	return nil
}
