package mirror

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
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
	layers   Layers
	inPlace  map[int]*layer // by the descriptor of the root, which is also its pool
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
		objects: make(map[uint32]*replica), pending: make(map[*replica]*fsmeta.Meta), inPlace: make(map[int]*layer),
	}
}

// path returns where a replica is to be published.
func (c *replica) path() string {
	if len(c.entries) == 0 {
		return c.origin
	}
	return join(c.entries[0].dir.path(), c.entries[0].name)
}

// locate returns where a replica is now. All components but the last are directories of the model.
func (r *Receiver) locate(c *replica) location {
	switch {
	case len(c.entries) > 0:
		return r.locateEntry(c.entries[0])
	case r.inPlace[c.pool] == nil:
		return location{c.pool, fmt.Sprint(r.config.Prefix, c.id)}
	case r.roots[c.origin] == c:
		return location{c.pool, "."}
	}
	return location{c.pool, fmt.Sprint(unlinkedDir, "/", c.id)}
}

func (r *Receiver) locateEntry(e entry) location { return r.locate(e.dir).child(e.name) }

func (r *Receiver) open(c *replica, flags int) (int, error) { return r.locate(c).open(flags) }

func (r *Receiver) use(c *replica, flags int, f func(fd int) error) error {
	return r.locate(c).use(flags, f)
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
		return r.locate(c).remove()
	case r.layers.Only[c.origin] != nil && (o.Kind == opPrune || o.Kind == opMeta):
		return nil
	case o.Kind == opPrune:
		return r.prune(c, o)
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
	if only := r.layers.Only[dir.origin]; only != nil && !slices.Contains(only, o.Name) {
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
	case o.Kind == opLayer:
		err = r.openLayer(c, o.Name)
	case o.Kind != opCreate:
		return errInvalid
	case o.Parent == 0 && c.kind == unix.S_IFREG && filepath.IsAbs(o.Name) && filepath.Clean(o.Name) == o.Name:
		c.origin = o.Name
		c.pool, err = r.poolFor(o.Name)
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
	if c.kind == unix.S_IFDIR {
		c.children = make(map[string]*replica)
	}
	at := r.locate(c)
	if r.inPlace[at.top] != nil {
		return at.replace(c.kind, o.Data, c.reuses)
	}
	return at.create(c.kind, o.Data)
}

// poolFor returns the pool for an open file that has no entry.
func (r *Receiver) poolFor(path string) (int, error) {
	if root := r.roots[r.layers.rootOf(path)]; root != nil {
		return root.pool, r.preparePool(root.pool)
	}
	return r.config.Pool(path)
}

func (r *Receiver) link(c *replica, o *op) error {
	e, err := r.vacant(o)
	if err != nil {
		return err
	}
	from, to := r.locate(c), r.locateEntry(e)
	if r.inPlace[to.top] != nil {
		if err := to.remove(); err != nil {
			return err
		}
	}
	switch _, exists := to.stat(); { // the kernel refuses cycles and second links to a directory
	case exists == nil: // on a file system that ignores case
		err = unix.EEXIST
	case len(c.entries) == 0:
		err = from.rename(to)
	default:
		err = from.link(to)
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
	from := r.locateEntry(e)
	c.entries = slices.Delete(c.entries, at, at+1)
	delete(e.dir.children, e.name)
	if r.entries--; at > 0 {
		return from.unlink(0)
	}
	to := r.locate(c)
	if len(c.entries) > 0 { // the first entry takes the place of the second
		return to.parent().quietly(func() error { return errors.Join(to.unlink(0), from.rename(to)) })
	}
	if err := r.preparePool(c.pool); err != nil {
		return err
	}
	return r.move(c, from, to)
}

// Covers reports a path in one of the directories. The Receiver may be nil.
func (r *Receiver) Covers(path string) bool {
	return r != nil && datadir.Enclosing(r.config.Directories, path) != ""
}

// Find returns where the copy of a path in a directory or a layer is now, and its file type; 0: there is none.
func (r *Receiver) Find(path string) (pool int, name string, kind uint32) {
	root := cmp.Or(datadir.Enclosing(r.config.Directories, path), r.layers.rootOf(path))
	c := r.roots[root]
	if c == nil {
		return -1, "", 0
	}
	at := r.locate(c)
	for _, part := range components(root, path) {
		if c, at = c.children[part], at.child(part); c == nil {
			return -1, "", 0
		}
	}
	return at.top, at.path, c.kind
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
	from, to := r.locate(c), location{dir, name}
	if len(c.entries) > 0 {
		return c.failed(from.link(to))
	}
	return c.failed(errors.Join(from.rename(to), to.link(from)))
}
