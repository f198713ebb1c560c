package storage

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Sample is how release 630bfb39 has the destination compare a directory of a unit. It is a stored format.
type Sample struct {
	Path       string // as the service sees it
	HostPath   string
	ID         string            // as probed.Identity
	SharedWith json.RawMessage   `json:",omitempty"`
	Local      bool              // its file system cannot be shared
	Files      map[string]string // fingerprints, by path below the directory
}

// Samples describes the undecided places of a Released plan. One with too many files passes only if it is shared.
func (p *Plan) Samples(ctx context.Context) (all []Sample, err error) {
	w, err := newWalker(p.Filter)
	if err != nil {
		return nil, err
	}
	for _, place := range p.Of(migrate.DataUndecided) {
		id, err1 := identify(place.Path)
		entries, err2 := Server{}.list(ctx, w, &place.Tree, "")
		if err := cmp.Or(place.err(), err1, err2); err != nil {
			return nil, err
		}
		s := Sample{Path: place.Path, HostPath: place.Path, ID: id.Identity, Local: !id.Remote, Files: make(map[string]string)}
		if len(entries) > maxReadFiles {
			entries, s.Files["/ (too many files to compare before all hosts are upgraded)"] = nil, "unknown"
		}
		for _, e := range entries {
			if e.Type == unix.S_IFREG {
				if s.Files["/"+e.Path], err = fingerprint(join(place.Path, e.Path)); err != nil {
					return nil, err
				}
			}
		}
		if len(s.Files) > 0 {
			all = append(all, s)
		}
	}
	return all, nil
}

// fingerprint covers the size of a regular file, and both ends of its content. It is empty if there is none.
func fingerprint(path string) (string, error) {
	const head = 64 << 10
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return "", unlessVanished(err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return "", err
	}
	hash := sha256.New()
	_, err = io.Copy(hash, io.MultiReader(io.NewSectionReader(file, 0, head), io.NewSectionReader(file, max(head, info.Size()-head), head)))
	return fmt.Sprintf("%d:%.8x", info.Size(), hash.Sum(nil)), err
}

// Lacking returns a file that this host does not have alike, or "". A directory that both hosts may share has none.
func (s *Sample) Lacking() (string, error) {
	id, err := identify(s.HostPath)
	if err != nil || id.Identity == s.ID || id.Remote && !s.Local {
		return "", err
	}
	for _, path := range slices.Sorted(maps.Keys(s.Files)) {
		if own, err := fingerprint(s.HostPath + path); err != nil || own != s.Files[path] {
			return s.Path + path, err
		}
	}
	return "", nil
}
