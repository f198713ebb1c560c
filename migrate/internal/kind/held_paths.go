package kind

import (
	"errors"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// HeldPaths are O_PATH descriptors of the regular files of an inventory, opened during pre-copy. They break
// no lease and cause no event. The freeze reopens each with one call, after [Seen.Still] has confirmed its path.
type HeldPaths struct {
	dir   int // /proc/self/fd, if files is not empty
	files map[heldPath]heldFile
}

type heldPath struct {
	path string
	in   Namespace
}

type heldFile struct {
	fd int
	is seenFile
}

// HeldPathsOf returns those of a migration.
var HeldPathsOf = PerPrestage(Zero[HeldPaths])

// Hold opens a file that preflight has seen on a local file system. A failure leaves the work to the restore.
func (h *HeldPaths) Hold(seen *Seen, in Namespace, f *image.File) {
	key := heldPath{f.Path, in}
	if _, held := h.files[key]; held || seen.Limit != nil || f.Flags&(PathFlags|unix.O_PATH|unix.O_TMPFILE) != 0 {
		return
	}
	is, _ := seen.before(f)
	fd, err := seen.OpenFor(in.Member, f, unix.O_PATH)
	if err != nil {
		return
	}
	var fs unix.Statfs_t
	if err = unix.Fstatfs(fd, &fs); err == nil && h.files == nil {
		if h.dir, err = unix.Open("/proc/self/fd", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil {
			h.files = make(map[heldPath]heldFile)
		}
	}
	if err != nil || !fhs.IsLocal(fs.Type) {
		unix.Close(fd)
		return
	}
	h.files[key] = heldFile{fd, is}
}

// Open is [Seen.OpenFor], by way of a held descriptor if that is still the file which was seen last.
func (h *HeldPaths) Open(seen *Seen, in Namespace, f *image.File) (int, error) {
	held, ok := h.files[heldPath{f.Path, in}]
	if is, known := seen.before(f); !ok || !known || is != held.is || f.Flags&(PathFlags|unix.O_PATH|unix.O_TMPFILE) != 0 {
		return seen.OpenFor(in.Member, f, f.Flags)
	}
	return unix.Openat(h.dir, strconv.Itoa(held.fd), f.Flags|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
}

// Close closes the descriptors. It may be repeated.
func (h *HeldPaths) Close() error {
	if h.files == nil {
		return nil
	}
	err := unix.Close(h.dir)
	for _, f := range h.files {
		err = errors.Join(err, unix.Close(f.fd))
	}
	h.files = nil
	return err
}
