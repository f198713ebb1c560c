package mirror

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A LegacyReceiver applies outlines and the rounds of the second release to layers, in place.
type LegacyReceiver struct {
	roots []string
	dirs  []legacyEntry // their metadata is applied at the end of a round, after their content
}

// NewLegacyReceiver writes to the given directories only.
func NewLegacyReceiver(roots []string) *LegacyReceiver { return &LegacyReceiver{roots: roots} }

// Apply carries out a message of [LegacySender.Round] or [Outline].
func (r *LegacyReceiver) Apply(message []byte) error {
	m, err := decodeLegacy(message)
	if err != nil {
		return err
	}
	if err := r.each(m.Entries, r.apply); err != nil || !m.Last {
		return err
	}
	defer func() { r.dirs = nil }()
	return r.each(r.dirs, func(e *legacyEntry, at location) error { return at.use(unix.O_PATH|unix.O_DIRECTORY, e.Meta.Apply) })
}

func (r *LegacyReceiver) each(entries []legacyEntry, f func(*legacyEntry, location) error) error {
	for i := range entries {
		e := &entries[i]
		if e.Root < 0 || e.Root >= len(r.roots) || !filepath.IsLocal(e.Path) || filepath.Clean(e.Path) != e.Path || e.Offset < 0 || len(r.dirs) > fsmeta.MaxEntries {
			return fmt.Errorf("%w on %q", errInvalid, e.Path)
		}
		top, err := fsmeta.Open(unix.AT_FDCWD, r.roots[e.Root], unix.O_PATH|unix.O_DIRECTORY)
		if err == nil {
			err = errors.Join(f(e, location{top, e.Path}), unix.Close(top))
		}
		if err != nil {
			return fmt.Errorf("copying %s: %w", filepath.Join(r.roots[e.Root], e.Path), err)
		}
	}
	return nil
}

func (r *LegacyReceiver) apply(e *legacyEntry, at location) error {
	kind := e.Meta.Mode & unix.S_IFMT
	switch {
	case e.Path == "." && kind != unix.S_IFDIR:
		return errInvalid
	case kind == unix.S_IFREG && e.Target != "":
		if err := at.remove(); err != nil {
			return err
		}
		return location{at.top, e.Target}.link(at)
	case e.Path != "." && e.Offset == 0:
		// The source does not carry an open file that this host has, so the skeleton may have mapped this inode.
		reusable := func(old *fsmeta.Info) bool { return old.IsDir() || e.Target == "" && old.Links == 1 }
		if err := at.replace(kind, e.Target, reusable); err != nil {
			return err
		}
	}
	switch kind {
	case unix.S_IFREG:
		return at.use(unix.O_RDWR, e.write)
	case unix.S_IFDIR:
		r.dirs = append(r.dirs, legacyEntry{Root: e.Root, Path: e.Path, Meta: e.Meta})
		kept := setOf(e.Names)
		return at.prune(func(name string) bool { return kept[name] })
	}
	return at.use(unix.O_PATH, e.Meta.Apply)
}

// write stores a piece. It does not truncate first, which would discard private copies of mapped pages.
func (e *legacyEntry) write(fd int) error {
	info, err := fsmeta.Stat(fd, "")
	if err != nil || info.Type() != unix.S_IFREG {
		return errors.Join(err, errInvalid)
	}
	file := replica{size: uint64(e.Offset) + uint64(len(e.Data))}
	if hole := uint64(e.Offset) >= info.Size && bytes.Count(e.Data, []byte{0}) == len(e.Data); !hole {
		err = file.write(fd, e.Data, uint64(e.Offset))
	}
	if err != nil || !e.End {
		return err
	}
	if err := unix.Ftruncate(fd, int64(file.size)); err != nil {
		return err
	}
	return e.Meta.Apply(fd)
}
