package stale

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// An Index looks up entries, reading records as needed. A nil Index has none.
//
// A lookup that fails reports false and sets [Index.Err]. Check that before concluding that a file is not stale.
type Index struct {
	// Fresh reports paths that were created for this migration. They match without a record. It may be nil.
	Fresh func(path string) bool

	store        Store
	records      map[string]bool // by name; true once read
	fingerprints map[uint64]bool
	err          error
}

// Index returns a view of the present records.
func (s Store) Index() *Index {
	x := &Index{store: s, records: make(map[string]bool), fingerprints: make(map[uint64]bool)}
	entries, err := os.ReadDir(string(s))
	x.note(err)
	for _, e := range entries {
		x.records[e.Name()] = false
	}
	return x
}

// Err returns the first failure to read the records, or a file that they may cover.
func (x *Index) Err() error {
	if x == nil || x.err == nil {
		return nil
	}
	return fmt.Errorf("checking for stale copies: %w", x.err)
}

// note keeps an error, unless it says that a file does not exist.
func (x *Index) note(err error) {
	if x.err == nil && !errors.Is(err, fs.ErrNotExist) {
		x.err = err
	}
}

// load reads the records of a path and its parents, and reports whether there are any.
func (x *Index) load(path string) (recorded bool) {
	for ; !x.Empty() && filepath.IsAbs(path) && path != "/"; path = filepath.Dir(path) {
		name := recordName(path)
		read, listed := x.records[name]
		if recorded = recorded || listed; read || !listed {
			continue
		}
		x.records[name] = true
		data, err := os.ReadFile(filepath.Join(string(x.store), name))
		x.note(err)
		for _, data, _ = bytes.Cut(data, []byte{0}); len(data) >= 8; data = data[8:] {
			x.fingerprints[binary.LittleEndian.Uint64(data)] = true
		}
	}
	return recorded
}

// Matches reports whether an entry is an unchanged stale copy.
func (x *Index) Matches(path string, info *fsmeta.Info) bool {
	if x == nil || !filepath.IsAbs(path) {
		return false
	}
	if x.Disposable(path) {
		return true
	}
	fingerprint := Fingerprint(path, info)
	return x.fingerprints[fingerprint] || x.load(path) && x.fingerprints[fingerprint]
}

// outdated is Matches for the content alone. A file whose metadata has changed may not be replaced, but is not current either.
func (x *Index) outdated(path string, info *fsmeta.Info) bool {
	return x.Matches(path, info) || x != nil && x.fingerprints[contentPrint(path, info)] // Matches has loaded the records
}

// Has is Matches for the file that is at a path now.
func (x *Index) Has(path string) bool { return x.lookUp(path, x.Matches) }

// Outdated reports whether the file at a path has the content of a stale copy, whatever its metadata.
func (x *Index) Outdated(path string) bool { return x.lookUp(path, x.outdated) }

func (x *Index) lookUp(path string, match func(string, *fsmeta.Info) bool) bool {
	info, err := fsmeta.Stat(unix.AT_FDCWD, path)
	if err != nil && !fsmeta.Vanished(err) && x.load(path) {
		x.note(&os.PathError{Op: "stat", Path: path, Err: err})
	}
	return err == nil && match(path, &info)
}

// Superseded reports an unchanged file that was carried by itself, not as part of a directory.
func (x *Index) Superseded(path string) bool {
	_, listed := x.records[recordName(path)]
	return listed && x.Has(path)
}

// Within reports whether a directory contains a regular file that is Outdated.
func (x *Index) Within(dir string) bool {
	if x.Empty() {
		return false
	}
	errFound := errors.New("found")
	err := fsmeta.Walk(dir, func(e *fsmeta.Entry) error {
		if e.Type() == unix.S_IFREG && x.outdated(e.Path, &e.Info) {
			return errFound
		}
		return nil
	})
	if errors.Is(err, errFound) {
		return true
	}
	if !fsmeta.Vanished(err) {
		x.note(err)
	}
	return false
}

// Empty reports an Index of a store without records.
func (x *Index) Empty() bool { return x == nil || len(x.records) == 0 }

// Disposable reports a path for which Fresh is true.
func (x *Index) Disposable(path string) bool { return x != nil && x.Fresh != nil && x.Fresh(path) }
