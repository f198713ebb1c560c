package storage

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// A query asks a host about its files. Both hosts answer the same queries, so they read their files alike.
type query struct {
	Filter    Filter
	Mounts    bool
	Probe     []probe
	Summarize []Tree
	List      *Tree
	After     string   // the last entry of the previous answer to List
	Digest    []string // files in List, which is then not listed
}

type answer struct {
	Mounts    []string
	Probes    []probed
	Summaries []Summary
	Entries   []entry
	Last      bool // no entries follow
	Digests   [][]byte
}

// An entry is a file of a listing.
type entry struct {
	Path           string // relative
	Type           uint32
	Size, Modified int64
	Target         string
	Stale          bool
}

const listBatch = 10_000

// batchAfter returns the size of a listing's batch. The first is small, because most places that differ do so early.
func batchAfter(entry string) int {
	if entry == "" {
		return 256
	}
	return listBatch
}

// Messages are in gob, because file names need not be UTF-8.
func encode(v any) ([]byte, error) {
	var buf bytes.Buffer
	err := gob.NewEncoder(&buf).Encode(v)
	return buf.Bytes(), err
}

func decode[T any](data []byte) (*T, error) {
	v := new(T)
	if err := gob.NewDecoder(bytes.NewReader(data)).Decode(v); err != nil {
		return nil, fmt.Errorf("decoding a message of the storage plan: %w", err)
	}
	return v, nil
}

// A Server answers the queries of a plan. It changes nothing.
type Server struct {
	Records string // the data directory with the stale copies of the host's paths
	// PodMount returns the host's path of a mount of a pod's container.
	PodMount func(uid, container, path string) (string, error)
}

// Answer answers an encoded query.
func (s Server) Answer(ctx context.Context, encoded []byte) ([]byte, error) {
	q, err := decode[query](encoded)
	if err != nil {
		return nil, err
	}
	w, err := newWalker(q.Filter)
	if err != nil {
		return nil, err
	}
	a, err := s.answer(ctx, w, q)
	if err != nil {
		return nil, err
	}
	return encode(a)
}

func (s Server) answer(ctx context.Context, w *walker, q *query) (a *answer, err error) {
	a = new(answer)
	switch {
	case q.Mounts:
		var mounts []*procfs.Mount
		mounts, err = procfs.Mounts()
		for _, m := range mounts {
			a.Mounts = append(a.Mounts, m.Mountpoint)
		}
	case q.Probe != nil:
		a.Probes, err = s.answerProbes(q.Probe)
	case q.List != nil && q.Digest != nil:
		a.Digests, err = digests(ctx, q.List, q.Digest)
	case q.List != nil:
		a.Entries, err = s.list(ctx, w, q.List, q.After)
		a.Last = len(a.Entries) < batchAfter(q.After)
	}
	for i := range q.Summarize {
		a.Summaries = append(a.Summaries, w.summarize(ctx, &q.Summarize[i]))
	}
	return a, err
}

// comparePaths is the order of a listing, in which a directory's content follows it directly.
func comparePaths(a, b string) int {
	if a == b {
		return 0
	}
	return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
}

// list returns the next batch of a tree's entries.
func (s Server) list(ctx context.Context, w *walker, t *Tree, after string) (all []entry, err error) {
	errFull, isStale := errors.New("the batch is full"), target.StaleFiles(s.Records)
	limit := batchAfter(after)
	var descend func(r reading, after string) error
	descend = func(r reading, after string) error {
		first, rest, _ := strings.Cut(after, "/")
		r.sorted, r.wanted = true, func(name string) bool { return name >= first }
		return w.read(ctx, r, func(name string, st *unix.Stat_t) (err error) {
			if name == first {
				return descend(r.child(name), rest)
			}
			e := entry{Path: join(r.dir, name), Type: st.Mode & unix.S_IFMT}
			if isLink(st) {
				e.Target, err = os.Readlink(r.path(name))
			} else if isRegular(st) {
				e.Size, e.Modified = st.Size, st.Mtim.Nano()
			}
			if err == nil && t.Exact {
				e.Stale, err = isStale(r.path(name))
			}
			switch all = append(all, e); {
			case unlessVanished(err) != nil:
				return err
			case len(all) == limit:
				return errFull
			case isDir(st):
				return descend(r.child(name), "")
			}
			return nil
		})
	}
	r, err := t.reading()
	if err == nil {
		err = descend(r, after)
	}
	if errors.Is(err, errFull) {
		err = nil
	}
	return all, err
}

// digests hashes files of a tree. The result is empty for one that is no regular file any more.
func digests(ctx context.Context, t *Tree, files []string) ([][]byte, error) {
	r, err := t.reading()
	if err != nil {
		return nil, err
	}
	all, crew := make([][]byte, len(files)), newCrew()
	for i, name := range files {
		crew.Go(func() (err error) {
			all[i], err = digest(ctx, r.path(name))
			return unlessVanished(err)
		})
	}
	return all, crew.Wait()
}

// tick exceeds the granularity of change times.
const tick = 20 * time.Millisecond

func digest(ctx context.Context, path string) ([]byte, error) {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil || !isRegular(&st) {
		return nil, err
	}
	if time.Since(time.Unix(st.Ctim.Unix())).Abs() < tick { // a write after the read must alter the change time
		wait.Sleep(ctx, tick)
	}
	fd, err := open(path, unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	file, hash := os.NewFile(uintptr(fd), path), sha256.New()
	defer file.Close()
	for err == nil && ctx.Err() == nil {
		_, err = io.CopyN(hash, file, min(st.Size+1, 16<<20))
	}
	if !errors.Is(err, io.EOF) {
		return nil, errors.Join(err, context.Cause(ctx))
	}
	return hash.Sum(nil), nil
}

// StaleIn returns a file of a tree that an earlier migration has carried away from this host, or "". records is as in [Server].
func StaleIn(ctx context.Context, records string, t Tree) (string, error) {
	t.Exact = true
	for after := ""; ; {
		entries, err := Server{Records: records}.list(ctx, new(walker), &t, after)
		if at := slices.IndexFunc(entries, func(e entry) bool { return e.Stale && e.Type == unix.S_IFREG }); at >= 0 {
			return join(t.Path, entries[at].Path), err
		} else if err != nil || len(entries) < batchAfter(after) {
			return "", err
		}
		after = entries[len(entries)-1].Path
	}
}
