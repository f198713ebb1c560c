package sharedfs

import (
	"errors"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
)

// A User is the file-system credentials of a process.
type User struct {
	UID, GID uint32
	Groups   []uint32
}

// Users are the distinct unprivileged credentials in a process tree.
type Users []User

// With adds credentials.
func (users Users) With(u User) Users {
	same := func(o User) bool { return o.UID == u.UID && o.GID == u.GID && slices.Equal(o.Groups, u.Groups) }
	if u.UID == 0 || slices.ContainsFunc(users, same) {
		return users
	}
	return append(users, u)
}

// Try calls f, and again as each user for as long as permission is denied.
func (users Users) Try(f func() error) error {
	err := f()
	for i := 0; i < len(users) && errors.Is(err, fs.ErrPermission); i++ {
		err = users[i].do(f)
	}
	return err
}

// Prefer calls f as each user, and then as the caller, for as long as permission
// is denied. NFS does all I/O on a descriptor with the credentials of its opener.
func (users Users) Prefer(f func() error) error {
	for _, u := range users {
		if err := u.do(f); !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return f()
}

func (u User) do(f func() error) error {
	return osthread.Do(func() error {
		groups := make([]int, len(u.Groups))
		for i, gid := range u.Groups {
			groups[i] = int(gid)
		}
		if err := errors.Join(unix.Setgroups(groups), unix.Setfsgid(int(u.GID)), unix.Setfsuid(int(u.UID))); err != nil { // this thread only
			return err
		}
		return f()
	})
}
