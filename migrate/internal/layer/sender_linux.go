package layer

import (
	"errors"
	"fmt"
	"math"
	"path"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

const (
	pieceBytes = 1 << 20
	// A file that changed less than a clock tick before it was read can change again without a new timestamp.
	clockTick = 20 * time.Millisecond
)

// A Sender is the source's side.
type Sender struct {
	roots []string
	upper string
	sent  map[string]stamp // by absolute path
}

// A stamp changes whenever its file does.
type stamp struct {
	inode, size  uint64
	mtime, ctime int64
}

// NewSender starts with nothing sent. upper is the upper directory of the root "/" if that is an overlay.
func NewSender(roots []string, upper string) *Sender {
	return &Sender{roots: roots, upper: upper}
}

// Outline returns one message with everything but regular files.
func Outline(roots []string, upper string) (outline []byte, err error) {
	r := round{skip: func(string) bool { return true }, limit: math.MaxInt, send: func(m []byte) error {
		outline = m
		return nil
	}}
	err = r.run(NewSender(roots, upper))
	return outline, err
}

// Round sends what has changed since the last call, except the regular files for which skip is true.
func (s *Sender) Round(skip func(path string) bool, send func(message []byte) error) error {
	r := round{skip: skip, send: send, limit: pieceBytes}
	return r.run(s)
}

type round struct {
	skip  func(string) bool
	send  func([]byte) error
	limit int // bytes of a message

	before, now map[string]stamp
	settled     int64 // stamps with an earlier change time are reliable
	root        int
	base        string
	links       map[uint64]string // the first path of each inode with several
	batch       message
	bytes       int
	changed     bool
}

func (r *round) run(s *Sender) error {
	r.before, r.now, r.settled = s.sent, make(map[string]stamp, len(s.sent)), time.Now().Add(-clockTick).UnixNano()
	for r.root, r.base = range s.roots {
		r.links = make(map[uint64]string)
		if err := r.walkRoot(s.upper); err != nil {
			return fmt.Errorf("copying %s: %w", r.base, err)
		}
	}
	if s.sent = r.now; !r.changed {
		return nil
	}
	r.batch.Last = true
	return r.flush()
}

func (r *round) walkRoot(upperPath string) error {
	upper := -1
	dir, err := fsmeta.Open(unix.AT_FDCWD, r.base, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	if r.base == "/" && upperPath != "" {
		if upper, err = unix.Open(upperPath, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err != nil {
			return fmt.Errorf("opening the overlay's upper directory: %w", err)
		}
		defer unix.Close(upper)
	}
	return r.walk(".", dir, upper, false)
}

// walk visits a directory. upper is its counterpart in the upper layer, or -1 to visit every entry.
// If fresh is set, a parent was replaced, so nothing below it counts as sent.
func (r *round) walk(name string, dir, upper int, fresh bool) error {
	info, err := fsmeta.Stat(dir, "")
	if err != nil {
		return err
	}
	fresh = fresh || r.before[path.Join(r.base, name)].inode != info.Inode
	changed := r.note(name, &info) || fresh
	var names []string
	if changed || upper < 0 {
		if names, err = fsmeta.Names(dir); err != nil {
			return err
		}
	}
	if changed {
		meta, err := fsmeta.Read(dir, &info)
		if err != nil {
			return err
		}
		if err := r.add(entry{Path: name, Meta: meta, Names: names}); err != nil {
			return err
		}
	}
	if upper >= 0 {
		if names, err = fsmeta.Names(upper); err != nil {
			return err
		}
	}
	for _, child := range names {
		if err := r.visit(path.Join(name, child), dir, upper, fresh); err != nil && !fsmeta.Vanished(err) { // a whiteout, too
			return err
		}
	}
	return nil
}

// note records an entry and reports whether it has to be sent.
func (r *round) note(name string, info *fsmeta.Info) bool {
	key, s := path.Join(r.base, name), stamp{info.Inode, info.Size, info.MTime, info.CTime}
	if r.now[key] = s; info.CTime >= r.settled {
		r.now[key] = stamp{inode: info.Inode}
	}
	return r.before[key] != s
}

func (r *round) visit(name string, dir, upper int, fresh bool) error {
	base := path.Base(name)
	info, err := fsmeta.Stat(dir, base)
	switch {
	case err != nil:
		return err
	case len(r.now) >= fsmeta.MaxEntries:
		return fsmeta.ErrTooMany
	case info.MountPoint, info.Type() == unix.S_IFSOCK, info.Type() == unix.S_IFREG && r.skip(path.Join(r.base, name)):
		return nil
	case info.IsDevice():
		return fmt.Errorf("%s is a device node; remove it", name)
	case info.IsDir():
		return r.descend(name, dir, upper, fresh)
	}
	e := entry{Path: name}
	if info.Type() == unix.S_IFREG && info.Links > 1 {
		if e.Target = r.links[info.Inode]; e.Target == "" {
			r.links[info.Inode] = name
		}
	}
	if !r.note(name, &info) && !fresh {
		return nil
	}
	if err = r.sendFile(dir, e, info.Inode); err != nil {
		delete(r.now, path.Join(r.base, name))
		if r.links[info.Inode] == name {
			delete(r.links, info.Inode)
		}
	}
	return err
}

func (r *round) descend(name string, dir, upper int, fresh bool) error {
	child, err := fsmeta.Open(dir, path.Base(name), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(child)
	if upper < 0 {
		return r.walk(name, child, -1, fresh)
	}
	if upper, err = fsmeta.Open(upper, path.Base(name), unix.O_PATH|unix.O_DIRECTORY); err != nil {
		return err
	}
	defer unix.Close(upper)
	// The content of a renamed lower directory is not in the upper layer (Documentation/filesystems/overlayfs.rst).
	if _, err := unix.Getxattr(fsmeta.Path(upper), "trusted.overlay.redirect", nil); err == nil {
		return r.walk(name, child, -1, fresh)
	}
	return r.walk(name, child, upper, fresh)
}

func (r *round) sendFile(dir int, e entry, inode uint64) error {
	at, err := fsmeta.Open(dir, path.Base(e.Path), unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(at)
	info, err := fsmeta.Stat(at, "")
	if err != nil || info.Inode != inode || info.IsDir() {
		return errors.Join(err, unix.ENOENT) // replaced just now
	}
	if e.Meta, err = fsmeta.Read(at, &info); err != nil {
		return err
	}
	if info.Type() == unix.S_IFLNK {
		if e.Target, err = fsmeta.Readlink(at, ""); err != nil {
			return err
		}
	}
	if info.Type() != unix.S_IFREG || e.Target != "" {
		return r.add(e)
	}
	fd, err := fsmeta.Reopen(at)
	if err != nil {
		return fmt.Errorf("opening %s: %w", e.Path, err)
	}
	defer unix.Close(fd)
	for ; !e.End; e.Offset += int64(len(e.Data)) {
		e.Data = make([]byte, min(pieceBytes, int64(info.Size)-e.Offset))
		n, err := unix.Pread(fd, e.Data, e.Offset)
		if err != nil {
			return fmt.Errorf("reading %s: %w", e.Path, err)
		}
		e.Data, e.End = e.Data[:n], n == 0 || e.Offset+int64(n) == int64(info.Size)
		if err := r.add(e); err != nil {
			return err
		}
	}
	return nil
}

func (r *round) add(e entry) error {
	const overhead = 64
	e.Root, r.changed = r.root, true
	r.batch.Entries = append(r.batch.Entries, e)
	if r.bytes += len(e.Path) + len(e.Data) + overhead*(1+len(e.Names)); r.bytes < r.limit {
		return nil
	}
	return r.flush()
}

func (r *round) flush() error {
	data, err := r.batch.encode()
	if err != nil {
		return err
	}
	r.batch, r.bytes = message{}, 0
	return r.send(data)
}
