package resource

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

// Files that the destination lacks can go along (migrate.CarryFiles). Which these are it alone knows: it is asked about
// each file once, about those that are open or mapped before a round together. Those that it lacks cross as objects, as
// deleted files do, but for their names.

// carriesAll reports whether any file may go along; mayCarry, whether one with that path may.
func (d *TreeDump) carriesAll() bool { return d.Ask != nil && d.CarryFiles }

func (d *TreeDump) mayCarry(path string) bool {
	return d.carriesAll() || d.Ask != nil && (d.ownsMemory(path) || slices.Contains(d.Logs, path))
}

// askedFile is what must not have changed of a file for the answer to hold.
type askedFile struct {
	fileID
	path         string
	written, log bool
	bytes, mtime int64 // of one that is only read: its content may have decided
}

func askedFileOf(path string, st *unix.Stat_t, write bool) askedFile {
	a := askedFile{fileID: idOf(st), path: path, written: write}
	if !write {
		a.bytes, a.mtime = st.Size, st.Mtim.Nano()
	}
	return a
}

// crossing finds the place of the object that a file crosses as: one without a name, or one that goes along. Write says
// that the tree may write to it.
func (d *TreeDump) crossing(link, path string, st *unix.Stat_t, write, mapped bool) (image.Index, bool, error) {
	if !d.frozen && isNamed(path) && d.mayCarry(path) && !d.reachable(path, st) {
		// The running tree has renamed the file or reused the descriptor, so path may be that of another file.
		return image.None, false, os.ErrNotExist
	}
	index, ok, err := d.object(link, path, st)
	if !ok && err == nil && d.mayCarry(path) {
		var lacks bool
		if lacks, err = d.lacks(link, path, st, write, mapped); lacks {
			index, ok, err = d.addObject(idOf(st), image.Object{Kind: image.ObjectCarried, Name: path}, link, path, st)
		}
	}
	if !ok || err != nil {
		return index, ok, err
	}
	if write {
		d.written[index], d.mappedShared[index] = true, d.mappedShared[index] || mapped
	}
	if d.objects[index].Kind == image.ObjectCarried && isNamed(path) {
		d.need(filepath.Dir(path))
	}
	return index, ok, err
}

// lacks reports whether the destination does.
func (d *TreeDump) lacks(link, path string, st *unix.Stat_t, write, mapped bool) (bool, error) {
	if isNamed(path) && d.mirrors(path) {
		return true, nil
	}
	if d.asked[askedFileOf(path, st, true)] { // then it crosses for who reads it, too
		return true, nil
	}
	key := askedFileOf(path, st, write)
	if lacks, ok := d.asked[key]; ok {
		return lacks, nil
	}
	if !isNamed(path) {
		return false, nil // what has lost this name, but not another one, is reported elsewhere
	}
	// While the tree stands still the first question is about everything that is new.
	if err := d.askAhead(context.Background()); err != nil {
		return false, err
	}
	if lacks, ok := d.asked[key]; ok {
		return lacks, nil
	}
	q := &image.Needs{}
	if err := d.addNeed(q, link, path, st, write, mapped); err != nil {
		return false, err
	}
	err := d.ask(context.Background(), q)
	lacks, answered := d.asked[key]
	if err == nil && !answered {
		err = os.ErrNotExist // renamed meanwhile
	}
	return lacks, err
}

// addNeed adds a file to a question.
func (d *TreeDump) addNeed(q *image.Needs, link, path string, st *unix.Stat_t, write, mapped bool) error {
	id, err := d.identity(link, path, st, write, mapped)
	if err != nil {
		return err
	}
	id.Memory = !d.carriesAll() || d.ownsMemory(path) // else it is asked about for no other reason, though it may be removed by now
	q.Files = append(q.Files, namedFile(path, id))
	return nil
}

// namedFile is a regular file that the destination opens by its path.
func namedFile(path string, id *image.Identity) image.File {
	f := image.File{Kind: image.FileRegular, Path: path, Identity: id, Object: image.None, Pipe: image.None, Socket: image.None}
	if id.Written {
		f.Flags = unix.O_RDWR
	}
	return f
}

// ask asks the destination.
func (d *TreeDump) ask(ctx context.Context, q *image.Needs) error {
	most := int64(maxDigested)
	if d.frozen {
		most = maxFrozenDigested
	}
	if err := d.addDigests(ctx, q.Files, most); err != nil {
		return err
	}
	const atOnce = 10_000 // the answer has to fit into a frame
	for part := range slices.Chunk(q.Files, atOnce) {
		lacks, err := d.Ask(&image.Needs{Files: part, Frozen: d.frozen})
		if err == nil && len(lacks) != len(part) {
			err = fmt.Errorf("it answered for %d of %d files", len(lacks), len(part))
		}
		if err != nil {
			return fmt.Errorf("asking the destination which files it lacks: %w", err)
		}
		for i := range part {
			f, id := &part[i], part[i].Identity
			key := askedFile{fileID: fileID{device: id.Device, inode: id.Inode}, path: f.Path, written: id.Written, log: id.Log}
			if !id.Written {
				key.bytes, key.mtime = id.Bytes, id.MTime
			}
			// A file on shared storage that was renamed meanwhile only seems to be missing.
			if !lacks[i] || d.frozen || d.reachable(f.Path, &unix.Stat_t{Dev: id.Device, Ino: id.Inode}) {
				d.asked[key] = lacks[i]
			}
		}
	}
	return nil
}

// askAhead asks, once in a look, about everything that the processes have open or mapped, and that was
// not asked about yet.
func (d *TreeDump) askAhead(ctx context.Context) error {
	if !d.carriesAll() || d.askedAhead {
		return nil
	}
	d.askedAhead = true
	q := &image.Needs{}
	found := make(map[askedFile]bool)
	need := func(link, path string, st *unix.Stat_t, write, mapped bool) error {
		key := askedFileOf(path, st, write)
		_, known := d.asked[key]
		_, crosses := d.objectIndex[idOf(st)]
		if known || crosses || found[key] || !isNamed(path) || d.mirrors(path) || !d.reachable(path, st) {
			return nil
		}
		found[key] = true
		return d.addNeed(q, link, path, st, write, mapped)
	}
	for _, pid := range d.looksAt {
		p := procfs.Process{PID: pid}
		err := d.eachOpen(p, func(link, path string, st *unix.Stat_t, write bool) error { return need(link, path, st, write, false) })
		if err == nil {
			err = eachMapped(p, func(link, path string, st *unix.Stat_t, write bool) error { return need(link, path, st, write, true) })
		}
		if err != nil && !isGone(err) && !errors.Is(err, os.ErrNotExist) { // closed or unmapped since
			return err
		}
	}
	return d.ask(ctx, q)
}

// need notes that the tree needs a directory, a link or a named pipe, and all directories above it.
func (d *TreeDump) need(path string) {
	for ; (d.carriesAll() || len(d.Logs) > 0) && !d.needed[path] && !d.mirrors(path); path = filepath.Dir(path) {
		d.needed[path] = true
	}
}

// surroundings describes what is needed, as it is now.
func (d *TreeDump) surroundings() (s image.Surroundings, err error) {
	there := make(map[string]bool)
	for _, path := range slices.Sorted(maps.Keys(d.needed)) { // outer ones first
		var st unix.Stat_t
		if path != "/" && !there[filepath.Dir(path)] || unix.Lstat(path, &st) != nil {
			continue // removed since
		}
		there[path] = true
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFDIR:
			attributes, err := fsmeta.Attributes(path)
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return s, fmt.Errorf("reading the attributes of %s: %w", path, err)
			}
			s.Directories = append(s.Directories, image.Directory{
				Path: path, Mode: st.Mode & 0o7777, UID: st.Uid, GID: st.Gid, MTime: st.Mtim.Nano(), Attributes: attributes,
			})
		case unix.S_IFLNK:
			if to, err := os.Readlink(path); err == nil {
				s.Links = append(s.Links, image.Link{Path: path, To: to, UID: st.Uid, GID: st.Gid, MTime: st.Mtim.Nano()})
			}
		case unix.S_IFIFO:
			s.Links = append(s.Links, image.Link{Path: path, Mode: st.Mode & 0o777, UID: st.Uid, GID: st.Gid, MTime: st.Mtim.Nano()})
		}
	}
	return s, nil
}

// eachOpen calls f for the regular files that a running process has open, and that have no name or may go along.
func (d *TreeDump) eachOpen(p procfs.Process, f func(link, path string, st *unix.Stat_t, write bool) error) error {
	links, err := p.FDLinks()
	if err != nil {
		return err
	}
	for _, l := range links {
		if !strings.HasPrefix(l.Target, "/") || isNamed(l.Target) && !d.mayCarry(l.Target) {
			continue
		}
		st, ok := regular(l.Path)
		if !ok {
			continue // closed since, or another kind that is reported elsewhere
		}
		info, err := p.FDInfo(l.FD)
		if err != nil || isLog(l.Target, info.Flags) { // which each host has
			continue
		}
		if _, others := d.logHolder(&openFile{pid: p.PID, fd: l.FD, link: l.Target, info: info}); others {
			continue
		}
		if err := f(l.Path, d.nameOf(l.Target, st), st, info.Flags&unix.O_ACCMODE != unix.O_RDONLY); err != nil {
			return err
		}
	}
	return nil
}

// eachMapped calls f for those with a name that it has mapped.
func eachMapped(p procfs.Process, f func(link, path string, st *unix.Stat_t, write bool) error) error {
	vmas, err := p.Maps()
	if err != nil {
		return err
	}
	last := ""
	for i := range vmas {
		v := &vmas[i]
		if !hasInode(v) || !isNamed(v.Name) || v.Name == last && !v.Shared { // the parts of one lie together
			continue
		}
		last = v.Name
		link := p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End))
		if st, ok := regular(link); ok {
			if err := f(link, v.Name, st, v.Shared && v.Prot&unix.PROT_WRITE != 0); err != nil {
				return err
			}
		}
	}
	return nil
}

// isNamed reports what /proc calls a file with a name.
func isNamed(path string) bool {
	_, deleted := procfs.CutDeleted(path)
	return strings.HasPrefix(path, "/") && !deleted
}

// nameOf is the path of a file that /proc calls so. One that has lost the name by which it was opened may have another one in that
// directory: so sem_open(3) makes its files, and so do those who link what was made by O_TMPFILE.
func (d *TreeDump) nameOf(name string, st *unix.Stat_t) string {
	path, deleted := procfs.CutDeleted(name)
	if !deleted || st.Nlink == 0 || st.Mode&unix.S_IFMT != unix.S_IFREG || filepath.Dir(path) == "/" { // as memfds are called
		return name
	}
	if other := d.otherNames[idOf(st)]; d.reachable(other, st) {
		return other
	}
	entries, _ := os.ReadDir(filepath.Dir(path)) // or it has none there
	for _, e := range entries {
		if other := filepath.Join(filepath.Dir(path), e.Name()); e.Type().IsRegular() && d.reachable(other, st) {
			d.otherNames[idOf(st)] = other
			return other
		}
	}
	return name
}

// regular looks at what a link of /proc leads to; false: no regular file that somebody has made, or nothing any more.
func regular(link string) (*unix.Stat_t, bool) {
	var st unix.Stat_t
	var fs unix.Statfs_t
	if unix.Stat(link, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || unix.Statfs(link, &fs) != nil {
		return nil, false
	}
	return &st, !isKernelFile(fs.Type) && fs.Type != mqueueMagic
}

// accessListOf is which of them a file has; empty: none.
func accessListOf(path string) string {
	for _, name := range []string{fsmeta.AccessACL, fsmeta.NFSACL} {
		if n, err := unix.Getxattr(path, name, nil); err == nil && n > 0 {
			return name
		}
	}
	return ""
}

// disarm takes from a file that goes along what its mount keeps from having an effect here: who executes it would get the
// rights of its owner, or others, there.
func disarm(file *os.File, o *image.Object) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(file.Fd()), &fs); err != nil {
		return fmt.Errorf("reading the file system of %s: %w", o.Name, err)
	}
	if fs.Flags&unix.MS_NOSUID != 0 {
		o.Mode &^= unix.S_ISUID | unix.S_ISGID
		o.Carried.Attributes = slices.DeleteFunc(o.Carried.Attributes, func(a image.Attribute) bool { return a.Name == "security.capability" })
	}
	return nil
}
