package stale

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

// A Store is a directory of records. The empty Store keeps nothing.
type Store string

// In returns the store in an agent's data directory, which may be empty.
func In(dataDir string) Store {
	if dataDir == "" {
		return ""
	}
	return Store(filepath.Join(dataDir, "stale-v1"))
}

func recordName(path string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(path))) }

// Fingerprint identifies the state of a file, or the identity of a directory.
func Fingerprint(path string, info *fsmeta.Info) uint64 {
	words := []uint64{uint64(info.Type()), info.Inode, uint64(info.BTime)}
	if !info.IsDir() {
		words = append(words, info.Size, uint64(info.MTime), uint64(info.CTime))
	}
	data := []byte(path)
	for _, w := range words {
		data = binary.LittleEndian.AppendUint64(data, w)
	}
	sum := sha256.Sum256(data)
	return binary.LittleEndian.Uint64(sum[:])
}

// Record notes a file or directory that was copied at a time, in Unix
// nanoseconds. It omits what has changed since, and devices, which are not copied.
func (s Store) Record(path string, copied int64) error {
	if s == "" {
		return nil
	}
	data := []byte(path + "\x00")
	err := fsmeta.Walk(path, func(e *fsmeta.Entry) error {
		unchanged := e.CTime <= copied || e.IsDir() && e.BTime <= copied
		if unchanged && !e.Foreign && !e.IsDevice() {
			data = binary.LittleEndian.AppendUint64(data, Fingerprint(e.Path, &e.Info))
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := errors.Join(err, os.MkdirAll(string(s), 0o700)); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(string(s), recordName(path)), data, 0o600)
}

// Forget removes the record of a path whose copy has been replaced.
func (s Store) Forget(path string) {
	if s != "" {
		_ = os.Remove(filepath.Join(string(s), recordName(path))) // if it stays, it matches no file
	}
}

// Superseded reports an unchanged file that was carried by itself, not as part of a directory.
func (s Store) Superseded(path string) bool {
	_, err := os.Stat(filepath.Join(string(s), recordName(path)))
	return s != "" && err == nil && s.Index().Has(path)
}

// Prune removes the records of copies that have been deleted.
func (s Store) Prune() {
	entries, _ := os.ReadDir(string(s)) // there may be none
	for _, e := range entries {
		data, _ := os.ReadFile(filepath.Join(string(s), e.Name()))
		path, _, _ := bytes.Cut(data, []byte{0})
		if _, err := os.Lstat(string(path)); errors.Is(err, fs.ErrNotExist) {
			s.Forget(string(path))
		}
	}
}

// An Index looks up entries, reading records as needed. A nil Index has none.
type Index struct {
	// Fresh reports paths that were created for this migration. They match without a record. It may be nil.
	Fresh func(path string) bool

	store        Store
	unread       map[string]bool // names of records
	fingerprints map[uint64]bool
}

// Index returns a view of the present records.
func (s Store) Index() *Index {
	x := &Index{store: s, unread: make(map[string]bool), fingerprints: make(map[uint64]bool)}
	entries, _ := os.ReadDir(string(s)) // there may be none
	for _, e := range entries {
		x.unread[e.Name()] = true
	}
	return x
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
	for ; !x.fingerprints[fingerprint] && len(x.unread) > 0 && path != "/"; path = filepath.Dir(path) {
		name := recordName(path)
		if !x.unread[name] {
			continue
		}
		delete(x.unread, name)
		data, _ := os.ReadFile(filepath.Join(string(x.store), name))
		for _, data, _ = bytes.Cut(data, []byte{0}); len(data) >= 8; data = data[8:] {
			x.fingerprints[binary.LittleEndian.Uint64(data)] = true
		}
	}
	return x.fingerprints[fingerprint]
}

// Empty reports an Index of a store without records.
func (x *Index) Empty() bool { return x == nil || len(x.unread)+len(x.fingerprints) == 0 }

// Within reports whether a directory contains a regular file that is an unchanged stale copy.
// The caller reports a directory that cannot be read.
func (x *Index) Within(dir string) bool {
	errFound := errors.New("found")
	return !x.Empty() && errors.Is(fsmeta.Walk(dir, func(e *fsmeta.Entry) error {
		if e.Type() == unix.S_IFREG && x.Matches(e.Path, &e.Info) {
			return errFound
		}
		return nil
	}), errFound)
}

// Disposable reports a path for which Fresh is true.
func (x *Index) Disposable(path string) bool { return x != nil && x.Fresh != nil && x.Fresh(path) }

// Has is Matches for what is at a path now.
func (x *Index) Has(path string) bool {
	info, err := fsmeta.Stat(unix.AT_FDCWD, path)
	return err == nil && x.Matches(path, &info)
}
