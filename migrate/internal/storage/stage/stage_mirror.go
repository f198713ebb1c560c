package stage

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
)

// Mirror prepares the staging of carried directories. From now on the returned
// Receiver makes the content of all carried files, and the names inside those
// directories. The Stage still makes the names outside.
func (s *Stage) Mirror(storage *kind.Storage) (*mirror.Receiver, error) {
	s.storage = *storage
	config := mirror.ReceiverConfig{Prefix: s.plan.Name + ".n", Pool: s.pool, Differs: s.mayDiffer}
	var anchors []string
	for i, g := range storage.Trees {
		if err := g.Watch(); err != nil {
			return nil, err
		}
		config.Directories, anchors = append(config.Directories, g.Path), append(anchors, s.anchor(g.Path))
		s.plan.Swaps = append(s.plan.Swaps, replace.Swap{
			Path: []byte(g.Path), Pool: []byte(s.top(anchors[i])), Staged: mirror.RootName(config.Prefix, i),
			InPlace: g.InPlace, Approved: time.Now().UnixNano(), Aside: append([]byte(nil), g.Aside...),
		})
	}
	if err := s.Enter(anchors...); err != nil {
		return nil, err
	}
	if err := s.probeSwaps(); err != nil {
		return nil, err
	}
	s.mirror = mirror.NewReceiver(config)
	return s.mirror, nil
}

// probeSwaps tries the rename that will publish each carried directory.
func (s *Stage) probeSwaps() error {
	for _, swap := range s.plan.Swaps {
		pool, err := openDirectory(string(swap.Pool))
		if err == nil {
			err = errors.Join(replace.Probe(s.ours[string(swap.Pool)], pool, s.plan.probe()), unix.Close(pool))
		}
		if err != nil {
			return fmt.Errorf("cannot carry %s to the destination: %w", swap.Path, err)
		}
	}
	return nil
}

// anchor returns the path next to which a file is staged.
func (s *Stage) anchor(path string) string {
	for _, g := range s.storage.Trees {
		if !datadir.Contains(g.Path, path) {
			continue
		}
		if g.InPlace {
			return filepath.Join(g.Path, s.plan.Name)
		}
		return g.Path
	}
	return path
}

func (s *Stage) pool(path string) (int, error) {
	for _, swap := range s.plan.Swaps {
		if datadir.Contains(string(swap.Path), path) {
			return s.ours[string(swap.Pool)], nil
		}
	}
	err := s.Enter(path)
	return s.ours[s.top(path)], err
}

func (s *Stage) mayDiffer(path string) error {
	if s.plan.Over || !slices.ContainsFunc(s.storage.Trees, func(g *replace.Guard) bool { return g.Unverified(path) && g.Aside == "" }) {
		return nil
	}
	return errors.New("the destination has a different file at that path; move it away, or replace it (--carry-files=overwrite)")
}

// isMirrored reports a path whose name the mirror makes.
func (s *Stage) isMirrored(path string) bool { return s.mirror.Covers(path) || s.mirror.InLayer(path) }

// outsideLayers leaves out the directories and links that the mirror makes in place.
func (s *Stage) outsideLayers(around *image.Surroundings) *image.Surroundings {
	return &image.Surroundings{
		Directories: slices.DeleteFunc(slices.Clone(around.Directories), func(d image.Directory) bool { return s.mirror.InLayer(d.Path) }),
		Links:       slices.DeleteFunc(slices.Clone(around.Links), func(l image.Link) bool { return s.mirror.InLayer(l.Path) }),
	}
}

// mirroredType returns the file type of a mirrored path; 0: there is no such file.
func (s *Stage) mirroredType(path string) uint32 {
	_, _, kind := s.mirror.Find(path)
	return kind
}

// keepsInode reports a carried directory that stays while its entries are replaced.
func (s *Stage) keepsInode(path string) bool {
	return slices.ContainsFunc(s.storage.Trees, func(g *replace.Guard) bool { return g.InPlace && g.Path == path })
}

func (s *Stage) openMirrored(path string, flags int) (int, error) {
	dir, name, _ := s.mirror.Find(path)
	if s.keepsInode(path) {
		dir, name = unix.AT_FDCWD, path
	}
	fd, err := fsmeta.Open(dir, name, unix.O_PATH|flags&kind.PathFlags)
	if err == nil {
		fd, err = kind.Reopen(fd, flags)
	}
	if err != nil {
		return -1, fmt.Errorf("opening the copy of %s: %w", path, err)
	}
	return fd, nil
}

// adopt leaves the names in carried directories and layers to the mirror, and takes from
// it the files that have other names.
func (s *Stage) adopt(objects []image.Object, names [][]string) error {
	for number := range objects {
		names[number] = slices.DeleteFunc(slices.Clone(names[number]), s.isMirrored)
		if len(names[number]) == 0 || s.files[number] != nil || !s.mirror.Bound(objects[number].Space) {
			continue
		}
		dir, err := s.pool(names[number][0])
		if err == nil {
			err = s.mirror.Export(objects[number].Space, dir, s.plan.nameless(number))
		}
		if err != nil {
			return err
		}
		s.files[number] = &stagedFile{top: s.top(names[number][0])}
	}
	return nil
}

// approveReplacements checks, in the freeze, that what is about to be replaced still may be, and that Publish can do it.
func (s *Stage) approveReplacements() error {
	if err := s.plan.CheckIntact(); err != nil {
		return err
	}
	for dir := range s.ours {
		if err := replace.CheckDirectory(dir); err != nil {
			return err
		}
	}
	for _, g := range s.storage.Trees {
		if err := errors.Join(g.CheckRenames(), g.Check()); err != nil {
			return err
		}
	}
	for path := range s.names {
		if s.Comes(filepath.Dir(path)) {
			continue
		}
		fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			continue // nothing to replace
		}
		s.replaced = append(s.replaced, fd)
		if err := errors.Join(s.free(path), replace.CheckEntry(path)); err != nil {
			return err
		}
		s.plan.Replace = append(s.plan.Replace, []byte(path))
		if slices.Contains(s.storage.AsideFiles, path) {
			s.plan.Aside = append(s.plan.Aside, []byte(path))
		}
	}
	return nil
}

// Release frees what is too slow to free while the process is frozen: watches,
// and the blocks of replaced files. The Stage may be nil.
func (s *Stage) Release() {
	if s == nil {
		return
	}
	for _, g := range s.storage.Trees {
		_ = g.Close() // nothing depends on it
	}
	for _, fd := range s.replaced {
		unix.Close(fd)
	}
	s.storage, s.mirror, s.replaced = kind.Storage{}, nil, nil
}

// publishSwaps publishes the carried directories that are staged in a directory.
func (s *Staging) publishSwaps(path string, ours int) error {
	var errs []error
	for _, swap := range s.Swaps {
		if string(swap.Pool) != path {
			continue
		}
		parent, err := openDirectory(swap.Parent())
		if err == nil {
			err = errors.Join(swap.Publish(ours, parent), unix.Close(parent))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("the copy of %s could not be put in place and remains in %s: %w", swap.Path, filepath.Join(path, s.Name), err))
		}
	}
	return errors.Join(errs...)
}
