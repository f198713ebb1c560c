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

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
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
	return hash(path, words)
}

// contentPrint is the Fingerprint of a regular file without its change time, which chown, chmod and a new hard link also set.
func contentPrint(path string, info *fsmeta.Info) uint64 {
	return hash(path, []uint64{uint64(info.Type()), info.Inode, uint64(info.BTime), info.Size, uint64(info.MTime)})
}

func hash(path string, words []uint64) uint64 {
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
			if e.Type() == unix.S_IFREG {
				data = binary.LittleEndian.AppendUint64(data, contentPrint(e.Path, &e.Info))
			}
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

// Prune removes the records of copies that have been deleted. It keeps any record that it cannot read; an [Index] reports that.
func (s Store) Prune() {
	entries, err := os.ReadDir(string(s))
	if err != nil {
		return
	}
	for _, e := range entries {
		data, err := os.ReadFile(filepath.Join(string(s), e.Name()))
		if err != nil {
			continue
		}
		path, _, _ := bytes.Cut(data, []byte{0})
		if _, err := os.Lstat(string(path)); errors.Is(err, fs.ErrNotExist) {
			s.Forget(string(path))
		}
	}
}
