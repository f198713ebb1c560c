package stage

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// StagedParent returns the directory that will be the nearest ancestor of path after Publish, if that directory is
// staged now. Otherwise it returns "". The Stage may be nil.
func (s *Stage) StagedParent(path string) string {
	if s == nil {
		return ""
	}
	for dir := filepath.Dir(path); dir != "/" && !s.keepsInode(dir); dir = filepath.Dir(dir) {
		if s.Comes(dir) {
			return dir
		}
		if info, err := os.Stat(dir); err == nil && info.IsDir() && !s.mirror.Covers(dir) {
			break
		}
	}
	return ""
}

// Unlinked is [Namer.Unlinked] for a path with a StagedParent, so that ".." leads to the published directory. The
// placeholder has a random name if named is false or its path is in use. An abort discards it with the staged copy.
func (s *Stage) Unlinked(path, target string, named bool) (fd int, err error) {
	parent := s.StagedParent(path)
	dir, err := s.Open(parent, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return -1, err
	}
	defer unix.Close(dir)
	var paths []string
	for ; path != parent; path = filepath.Dir(path) {
		paths = append(paths, path)
	}
	slices.Reverse(paths)
	if !named || s.Has(paths[0]) {
		paths = []string{stagingPrefix + rand.Text()}
	}
	flags, create := unix.O_RDONLY|unix.O_DIRECTORY, (func(int, string) error)(nil)
	if target != "" {
		flags, create = unix.O_PATH, func(parent int, name string) error { return unix.Symlinkat(target, parent, name) }
	}
	fd = -1
	err = fsmeta.KeepMTime(dir, func() (err error) {
		fd, err = unlinkedBelow(dir, paths, flags, create)
		return err
	})
	if err != nil && fd >= 0 {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, err
}
