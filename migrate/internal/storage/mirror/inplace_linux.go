package mirror

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// Layers are written in place. The destination's manager has created them for this migration and deletes
// them after an abort, so they need no staging and nothing remains to be done after the commit.
// The content that they start with, such as an image's, is not in the model. An operation replaces
// such a file if it needs the name, merges into such a directory, and opPrune deletes the rest.

// unlinkedDir, in the root of a layer, holds the replicas without entries. It is created on first use.
const unlinkedDir = fsmeta.StagingPrefix + "unlinked"

// A layer is the state of an open layer.
type layer struct{ hasUnlinked bool }

// AcceptLayers lets the source send layers. The caller must have made sure that they hold nothing of value.
func (r *Receiver) AcceptLayers(l Layers) { r.layers = l }

// InLayer reports a path in an accepted layer. The Receiver may be nil.
func (r *Receiver) InLayer(path string) bool { return r != nil && r.layers.Contains(path) }

// openLayer makes a replica the root of a layer.
func (r *Receiver) openLayer(c *replica, path string) error {
	if !slices.Contains(r.layers.Roots, path) || r.roots[path] != nil {
		return errInvalid
	}
	fd, err := fsmeta.Open(unix.AT_FDCWD, path, unix.O_RDONLY|unix.O_DIRECTORY)
	if err == nil {
		c.kind, c.origin, c.pool = unix.S_IFDIR, path, fd
		r.roots[path], r.inPlace[fd] = c, new(layer)
	}
	return err
}

// reuses reports an existing file that becomes the replica. An empty file in a volume is there for a container to mount, so its inode must stay.
func (c *replica) reuses(old *fsmeta.Info) bool {
	return old.IsDir() || c.kind == unix.S_IFREG && old.Size == 0 && old.Links == 1 && strings.HasPrefix(c.path(), image.VolumePath("")+"/")
}

// preparePool makes sure that a pool can take a replica without entries.
func (r *Receiver) preparePool(pool int) error {
	l, root := r.inPlace[pool], location{pool, "."}
	if l == nil || l.hasUnlinked {
		return nil
	}
	l.hasUnlinked = true
	return root.quietly(func() error { return root.child(unlinkedDir).create(unix.S_IFDIR, "") })
}

// prune deletes the entries of a directory that are neither in the model nor named by an opPrune.
func (r *Receiver) prune(dir *replica, o *op) error {
	at := r.locate(dir)
	if dir.kind != unix.S_IFDIR || r.inPlace[at.top] == nil {
		return errInvalid
	}
	kept := setOf(strings.Split(o.Data, "/"))
	return at.prune(func(name string) bool { return kept[name] || dir.children[name] != nil })
}

// move renames a replica. An overlay may refuse that for a directory of its lower layer, which is then
// rebuilt from the entries of the model. The Sender knows that the others are lost (see unmerge).
func (r *Receiver) move(c *replica, from, to location) error {
	err := from.rename(to)
	if !errors.Is(err, unix.EXDEV) || c.kind != unix.S_IFDIR || r.inPlace[from.top] == nil {
		return err
	}
	var meta fsmeta.Meta
	err = from.use(unix.O_RDONLY|unix.O_DIRECTORY, func(fd int) error {
		info, err := fsmeta.Stat(fd, "")
		if err == nil {
			meta, err = fsmeta.Read(fd, &info)
		}
		return err
	})
	if err == nil {
		err = to.create(unix.S_IFDIR, "")
	}
	for name, child := range c.children {
		if err == nil {
			err = r.move(child, from.child(name), to.child(name))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(to.use(unix.O_RDONLY|unix.O_DIRECTORY, meta.Apply), from.remove())
}

// FinishLayers checks that every layer has arrived, and deletes the files that no longer have a
// name there. It is called once the process has opened them. The Receiver may be nil.
func (r *Receiver) FinishLayers() error {
	if r == nil {
		return nil
	}
	for _, path := range r.layers.Roots {
		c := r.roots[path]
		if c == nil {
			return fmt.Errorf("the source did not send %s", path)
		}
		if root := (location{c.pool, "."}); r.inPlace[c.pool].hasUnlinked {
			if err := root.quietly(root.child(unlinkedDir).remove); err != nil {
				return c.failed(err)
			}
		}
	}
	return nil
}

// Close closes the layers. The Receiver may be nil.
func (r *Receiver) Close() (err error) {
	if r == nil {
		return nil
	}
	for fd := range r.inPlace {
		err = errors.Join(err, unix.Close(fd))
	}
	clear(r.inPlace)
	return err
}
