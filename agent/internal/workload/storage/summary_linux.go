package storage

import (
	"context"
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// A Summary describes a tree on one host. The sums do not depend on the order of its entries.
type Summary struct {
	Exists             bool
	Files, Dirs, Bytes uint64
	Omitted            uint64 // by the Filter
	Log                string // one of these that is a log with content
	Sum                uint64 // of the paths, types, sizes, modification times and link targets
	// Print also covers inode numbers and change times, so that any write alters it.
	Print uint64
	Error string // why the rest is unknown
}

func (s *Summary) add(o *Summary) {
	s.Files, s.Dirs, s.Bytes, s.Omitted = s.Files+o.Files, s.Dirs+o.Dirs, s.Bytes+o.Bytes, s.Omitted+o.Omitted
	s.Sum, s.Print, s.Log = s.Sum+o.Sum, s.Print+o.Print, max(s.Log, o.Log)
}

// mix is a step of SplitMix64. Both hosts must compute the same sums, so there is no seed.
func mix(h, word uint64) uint64 {
	h = (h ^ word) + 0x9e3779b97f4a7c15
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

func mixString(h uint64, s string) uint64 {
	var word uint64
	for i := range len(s) {
		if word = word<<8 | uint64(s[i]); i%8 == 7 {
			h, word = mix(h, word), 0
		}
	}
	return mix(h, word)
}

// summarizeDirectory covers the entries of one directory for which counts is true.
func (w *walker) summarizeDirectory(ctx context.Context, r reading, counts func(name string, st *unix.Stat_t) (bool, error)) (s Summary, err error) {
	r.omitted = func(name string, st *unix.Stat_t) {
		if s.Omitted++; isLog(name) && st.Size > 0 {
			s.Log = r.path(name)
		}
	}
	seed := mixString(0, r.dir)
	err = w.read(ctx, r, func(name string, st *unix.Stat_t) error {
		if ok, err := counts(name, st); !ok || err != nil {
			return err
		}
		sum := mix(mixString(seed, name), uint64(st.Mode&unix.S_IFMT))
		switch {
		case isDir(st):
			s.Dirs, s.Sum, s.Print = s.Dirs+1, s.Sum+sum, s.Print+sum
			return nil
		case isLink(st):
			target, err := os.Readlink(r.path(name))
			if sum = mixString(sum, target); unlessVanished(err) != nil {
				return err
			}
		default:
			s.Bytes, sum = s.Bytes+uint64(st.Size), mix(mix(sum, uint64(st.Size)), uint64(st.Mtim.Nano()))
		}
		s.Files, s.Sum, s.Print = s.Files+1, s.Sum+sum, s.Print+mix(mix(sum, st.Ino), uint64(st.Ctim.Nano()))
		return nil
	})
	return s, err
}

// summarize covers a whole tree.
func (w *walker) summarize(ctx context.Context, t *Tree) (total Summary) {
	var mu sync.Mutex
	var descend func(reading) error
	crew := newCrew()
	descend = func(r reading) error {
		s, err := w.summarizeDirectory(ctx, r, func(name string, st *unix.Stat_t) (bool, error) {
			if !isDir(st) {
				return true, nil
			}
			return true, crew.do(func() error { return descend(r.child(name)) })
		})
		mu.Lock()
		defer mu.Unlock()
		total.add(&s)
		return err
	}
	r, err := t.reading()
	if err == nil {
		err = errors.Join(descend(r), crew.Wait())
	}
	info, statErr := os.Stat(t.Path)
	total.Exists = statErr == nil && info.IsDir()
	if err = errors.Join(err, unlessVanished(statErr)); err != nil {
		total.Error = err.Error()
	}
	return total
}
