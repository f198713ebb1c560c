package kind

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"sync"

	"golang.org/x/sys/unix"
)

// Digests remembers the digests of files. It may be shared among goroutines.
type Digests struct {
	mu     sync.Mutex
	known  map[digestKey][]byte
	builds map[digestKey][]byte // IDs of programs; nil: it has none
}

// digestKey changes whenever a file's content does.
type digestKey struct {
	FileID
	size         int64
	mtime, ctime int64
}

// NewDigests starts with none.
func NewDigests() *Digests {
	return &Digests{known: make(map[digestKey][]byte), builds: make(map[digestKey][]byte)}
}

// MaxDigested is the size of the largest file that is compared by its content.
const MaxDigested = 1 << 30

// Cached returns the SHA-256 of a file if it is known.
func (d *Digests) Cached(st *unix.Stat_t) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.known[digestKeyOf(st)]
}

func digestKeyOf(st *unix.Stat_t) digestKey {
	return digestKey{IDOf(st), st.Size, st.Mtim.Nano(), st.Ctim.Nano()}
}

// Of returns the SHA-256 of a file, or nothing for one that is too large.
func (d *Digests) Of(ctx context.Context, path string, st *unix.Stat_t) ([]byte, error) {
	if st.Size > MaxDigested {
		return nil, nil
	}
	if sum := d.Cached(st); sum != nil {
		return sum, nil
	}
	file, err := OpenAsOwner(path, unix.O_RDONLY, st)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return d.OfOpen(ctx, file, st)
}

// OfOpen is like Of for an open file, and leaves its position unchanged.
func (d *Digests) OfOpen(ctx context.Context, file io.ReaderAt, st *unix.Stat_t) ([]byte, error) {
	hash, content := sha256.New(), io.NewSectionReader(file, 0, st.Size)
	// No further than it was long: some that seem empty never end (tracefs).
	for rest := st.Size; rest > 0; {
		n, err := io.CopyN(hash, content, min(rest, 1<<20))
		rest -= n
		switch {
		case errors.Is(err, io.EOF):
			rest = 0
		case err != nil:
			return nil, err
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		}
	}
	sum := hash.Sum(nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.known[digestKeyOf(st)] = sum
	return sum, nil
}
