package mirror

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
	"github.com/pagurus-project/pagurus/pageserver"
)

// ReceiverConfig configures a Receiver.
type ReceiverConfig struct {
	// Directories are those that the source may send.
	Directories []string
	// Pool returns an open directory that only root can enter, on the file system
	// where a carried directory or file is to be published.
	Pool func(path string) (int, error)
	// Prefix begins the names that the Receiver makes in pools.
	Prefix string
	// Differs is told of files whose old copy has other content, and may refuse to go on.
	Differs func(path string) error
}

// RootName is the name, in its pool, of the copy of the nth directory.
func RootName(prefix string, n int) string {
	return fmt.Sprint(prefix, firstNode+pageserver.SpaceID(n))
}

// A Receiver is the destination's side of a mirror. It validates every
// operation against its model and never follows a symbolic link.
type Receiver struct {
	config   ReceiverConfig
	replicas map[pageserver.SpaceID]*replica
	roots    map[string]*replica
	objects  map[uint32]*replica
	pending  map[*replica]*fsmeta.Meta // changed in this round
	pools    []int
	entries  int
}

// A replica is the copy of a node. Without entries, it has a name in its pool.
//
// Descriptors are opened through the first entry. That entry is only ever
// renamed, so that /proc shows the right path for the mappings of the process.
type replica struct {
	id       pageserver.SpaceID
	kind     uint32
	pool     int
	size     uint64
	origin   string // the path of a root, or of a file outside the roots
	entries  []entry
	children map[string]*replica
}

type entry struct {
	dir  *replica
	name string
}

// NewReceiver starts with an empty copy.
func NewReceiver(config ReceiverConfig) *Receiver {
	return &Receiver{
		config: config, replicas: make(map[pageserver.SpaceID]*replica), roots: make(map[string]*replica),
		objects: make(map[uint32]*replica), pending: make(map[*replica]*fsmeta.Meta),
	}
}

// path returns where a replica is to be published.
func (c *replica) path() string {
	if len(c.entries) == 0 {
		return c.origin
	}
	return c.entries[0].dir.path() + "/" + c.entries[0].name
}

// locate returns where a replica is now. All components but the last are directories of the model.
func (r *Receiver) locate(c *replica) (pool int, path string) {
	if len(c.entries) == 0 {
		return c.pool, fmt.Sprint(r.config.Prefix, c.id)
	}
	return r.locateEntry(c.entries[0])
}

func (r *Receiver) locateEntry(e entry) (pool int, path string) {
	pool, path = r.locate(e.dir)
	return pool, path + "/" + e.name
}

func (r *Receiver) open(c *replica, flags int) (int, error) {
	pool, path := r.locate(c)
	return fsmeta.Open(pool, path, flags)
}

func (r *Receiver) use(c *replica, flags int, f func(fd int) error) error {
	fd, err := r.open(c, flags)
	if err != nil {
		return err
	}
	return errors.Join(f(fd), unix.Close(fd))
}

var errInvalid = errors.New("the source sent an invalid file operation")

// Apply carries out a message of the Sender. A result that is not empty must be returned to it.
func (r *Receiver) Apply(message []byte) (lacks []bool, err error) {
	ops, err := decodeOps(message)
	if err != nil {
		return nil, err
	}
	var u reuser
	defer u.close()
	for i := range ops {
		o, c := &ops[i], r.replicas[ops[i].Node]
		switch {
		case c == nil:
			if err := r.create(o); err != nil {
				return nil, fmt.Errorf("creating the copy of %s: %w", o.Name, err)
			}
		case o.Kind == opReuse:
			var reused bool
			reused, err = r.reuse(&u, c, o)
			lacks = append(lacks, !reused)
		default:
			err = r.apply(c, o)
		}
		if err != nil {
			return nil, c.failed(err)
		}
	}
	return lacks, nil
}

func (c *replica) failed(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("copying %s: %w; free disk space on the destination and try again", c.path(), err)
	}
	return fmt.Errorf("copying %s: %w", c.path(), err)
}

func (r *Receiver) apply(c *replica, o *op) error {
	switch {
	case o.Kind == opLink && r.roots[c.origin] != c:
		return r.link(c, o)
	case o.Kind == opUnlink:
		return r.unlink(c, entry{r.replicas[o.Parent], o.Name})
	case o.Kind == opFree && len(c.entries)+len(c.children) == 0 && r.roots[c.origin] != c:
		delete(r.replicas, c.id)
		delete(r.pending, c)
		pool, path := r.locate(c)
		return os.Remove(fsmeta.Path(pool) + "/" + path)
	case o.Kind == opMeta && o.Meta != nil && o.Meta.Mode&unix.S_IFMT == c.kind:
		if r.pending[c] = o.Meta; o.Meta.Flags == 0 || c.kind != unix.S_IFREG {
			return nil
		}
		return r.use(c, unix.O_RDONLY, func(fd int) error { // FS_NOCOW_FL needs an empty file
			o.Meta.ApplyFlags(fd)
			return nil
		})
	case c.kind != unix.S_IFREG:
		return errInvalid
	case o.Kind == opBind && len(r.objects) < maxReplicas:
		r.objects[uint32(o.Value)] = c
		return nil
	}
	return r.use(c, unix.O_WRONLY, func(fd int) error { return c.reshape(fd, o) })
}

// maxReplicas leaves room for removed files that the Sender has not freed yet.
const maxReplicas = 4 * fsmeta.MaxEntries

// vacant returns the entry that an operation is to fill.
func (r *Receiver) vacant(o *op) (entry, error) {
	dir := r.replicas[o.Parent]
	if dir == nil || dir.kind != unix.S_IFDIR || dir.children[o.Name] != nil || r.entries >= maxReplicas ||
		slices.Contains([]string{"", ".", ".."}, o.Name) || strings.Contains(o.Name, "/") {
		return entry{}, errInvalid
	}
	return entry{dir, o.Name}, nil
}

func (r *Receiver) attach(c *replica, e entry) {
	c.entries, e.dir.children[e.name] = append(c.entries, e), c
	r.entries++
}

func (r *Receiver) create(o *op) (err error) {
	c := &replica{id: o.Node, kind: uint32(o.Value)}
	switch {
	case !Owns(c.id) || len(r.replicas) >= maxReplicas:
		return errInvalid
	case o.Kind == opRoot && slices.Index(r.config.Directories, o.Name) == int(c.id-firstNode):
		c.kind, c.origin, r.roots[o.Name] = unix.S_IFDIR, o.Name, c
		c.pool, err = r.config.Pool(o.Name)
	case o.Kind != opCreate:
		return errInvalid
	case o.Parent == 0 && c.kind == unix.S_IFREG && filepath.IsAbs(o.Name) && filepath.Clean(o.Name) == o.Name:
		c.origin = o.Name
		c.pool, err = r.config.Pool(o.Name)
	default:
		var e entry
		if e, err = r.vacant(o); err == nil {
			c.pool = e.dir.pool
			r.attach(c, e)
		}
	}
	if err != nil {
		return err
	}
	if r.replicas[c.id] = c; !slices.Contains(r.pools, c.pool) {
		r.pools = append(r.pools, c.pool)
	}
	switch pool, path := r.locate(c); c.kind {
	case unix.S_IFDIR:
		c.children = make(map[string]*replica)
		return unix.Mkdirat(pool, path, 0o700)
	case unix.S_IFLNK:
		return unix.Symlinkat(o.Data, pool, path)
	case unix.S_IFIFO:
		return unix.Mkfifoat(pool, path, 0o600)
	case unix.S_IFREG:
		fd, err := unix.Openat(pool, path, unix.O_CREAT|unix.O_EXCL|unix.O_RDONLY|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return err
		}
		return unix.Close(fd)
	}
	return errInvalid
}

func (r *Receiver) link(c *replica, o *op) error {
	e, err := r.vacant(o)
	if err != nil {
		return err
	}
	fromPool, from := r.locate(c)
	toPool, to := r.locateEntry(e)
	switch _, exists := fsmeta.Stat(toPool, to); { // the kernel refuses cycles and second links to a directory
	case exists == nil: // on a file system that ignores case
		err = unix.EEXIST
	case len(c.entries) == 0:
		err = unix.Renameat(fromPool, from, toPool, to)
	default:
		err = unix.Linkat(fromPool, from, toPool, to, 0)
	}
	if err == nil {
		r.attach(c, e)
	}
	return err
}

func (r *Receiver) unlink(c *replica, e entry) error {
	at := slices.Index(c.entries, e)
	if at < 0 {
		return errInvalid
	}
	fromPool, from := r.locateEntry(e)
	c.entries = slices.Delete(c.entries, at, at+1)
	delete(e.dir.children, e.name)
	if r.entries--; at > 0 {
		return unix.Unlinkat(fromPool, from, 0)
	}
	toPool, to := r.locate(c)
	if len(c.entries) == 0 {
		return unix.Renameat(fromPool, from, toPool, to)
	}
	// The first entry takes the place of the second, whose directory must not look modified.
	dir, err := fsmeta.Stat(toPool, filepath.Dir(to))
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(dir.MTime)}
	return errors.Join(err, unix.Unlinkat(toPool, to, 0), unix.Renameat(fromPool, from, toPool, to), unix.UtimesNanoAt(toPool, filepath.Dir(to), times, 0))
}

// Covers reports a path in one of the directories. The Receiver may be nil.
func (r *Receiver) Covers(path string) bool {
	return r != nil && datadir.Enclosing(r.config.Directories, path) != ""
}

// Find returns where the copy of a covered path is now, and its file type; 0: there is none.
func (r *Receiver) Find(path string) (pool int, name string, kind uint32) {
	root := datadir.Enclosing(r.config.Directories, path)
	c := r.roots[root]
	if c == nil {
		return -1, "", 0
	}
	pool, name = r.locate(c)
	for part := range strings.FieldsFuncSeq(path[len(root):], func(r rune) bool { return r == '/' }) {
		if c = c.children[part]; c == nil {
			return -1, "", 0
		}
	}
	return pool, name + path[len(root):], c.kind
}

// Bound reports whether an object of the image is a mirrored file. The Receiver may be nil.
func (r *Receiver) Bound(object uint32) bool { return r != nil && r.objects[object] != nil }

// OpenObject opens a bound object for reading and writing.
func (r *Receiver) OpenObject(object uint32) (*os.File, error) {
	c := r.objects[object]
	if r.replicas[c.id] != c {
		return nil, errInvalid
	}
	fd, err := r.open(c, unix.O_RDWR)
	if err != nil {
		return nil, c.failed(err)
	}
	return os.NewFile(uintptr(fd), c.path()), nil
}

// Export gives a bound object a name outside the mirror. If it has none inside,
// the new name is the one that its open descriptors follow.
func (r *Receiver) Export(object uint32, dir int, name string) error {
	c := r.objects[object]
	if r.replicas[c.id] != c {
		return errInvalid
	}
	pool, path := r.locate(c)
	if len(c.entries) > 0 {
		return c.failed(unix.Linkat(pool, path, dir, name, 0))
	}
	return c.failed(errors.Join(unix.Renameat(pool, path, dir, name), unix.Linkat(dir, name, pool, path, 0)))
}
