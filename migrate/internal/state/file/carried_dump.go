package file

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
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// Files that the destination lacks can go along (migrate.CarryFiles). Which these are it alone knows: it is asked about
// each file once, about those that are open or mapped before a round together. Those that it lacks cross as objects, as
// deleted files do, but for their names.

// carryState tracks which files must be carried.
type carryState struct {
	Asked      map[askedFile]bool // whether the destination lacks them
	needed     map[string]bool    // directories and links that what goes along needs, of the present look
	askedAhead bool               // the destination was asked about new files in this scan
	summedUp   map[string]bool    // files that were open, by their links
}

// CarryOf returns the carryState of a dump.
var CarryOf = kind.PerMigration(func() *carryState {
	return &carryState{
		Asked:    make(map[askedFile]bool),
		needed:   make(map[string]bool),
		summedUp: make(map[string]bool),
	}
})

// carriesAll reports whether any file may go along; mayCarry, whether one with that path may.
func carriesAll(d *kind.TreeDump) bool { return d.Ask != nil && d.CarryFiles }

func mayCarry(d *kind.TreeDump, path string) bool {
	return !borrows(d, path) && (carriesAll(d) || d.Ask != nil && (ownsMemory(d, path) || slices.Contains(d.Logs, path)))
}

// askedFile is what must not have changed of a file for the answer to hold.
type askedFile struct {
	kind.FileID
	path         string
	written, Log bool
	bytes, mtime int64 // of one that is only read: its content may have decided
}

func AskedFileOf(path string, st *unix.Stat_t, write bool) askedFile {
	a := askedFile{FileID: kind.IDOf(st), path: path, written: write}
	if !write {
		a.bytes, a.mtime = st.Size, st.Mtim.Nano()
	}
	return a
}

// Crossing finds the place of the object that a file crosses as: one without a name, or one that goes along. Write says
// that the tree may write to it.
func Crossing(d *kind.TreeDump, link, path string, st *unix.Stat_t, write, mapped bool) (image.Index, bool, error) {
	if !d.Frozen && IsNamed(path) && mayCarry(d, path) && !Reachable(d, path, st) {
		// The running tree has renamed the file or reused the descriptor, so path may be that of another file.
		return image.None, false, os.ErrNotExist
	}
	index, ok, err := NoteObject(d, link, path, st)
	if !ok && err == nil && mayCarry(d, path) {
		var lacks bool
		lacks, err = destinationLacks(d, link, path, st, write, mapped)
		if lacks || err == nil && d.InLayer != nil && IsNamed(path) && d.InLayer(path) {
			index, ok, err = addObject(d, kind.IDOf(st), image.Object{Kind: image.ObjectCarried, Name: path}, link, path, st)
		}
	}
	if !ok || err != nil {
		return index, ok, err
	}
	if write {
		ObjectsOf(d).written[index], ObjectsOf(d).mappedShared[index] = true, ObjectsOf(d).mappedShared[index] || mapped
	}
	if ObjectsOf(d).Objects[index].Kind == image.ObjectCarried && IsNamed(path) {
		Need(d, filepath.Dir(path))
	}
	return index, ok, err
}

// destinationLacks reports whether the destination does.
func destinationLacks(d *kind.TreeDump, link, path string, st *unix.Stat_t, write, mapped bool) (bool, error) {
	if IsNamed(path) && mirrors(d, path) {
		return true, nil
	}
	if CarryOf(d).Asked[AskedFileOf(path, st, true)] { // then it crosses for who reads it, too
		return true, nil
	}
	key := AskedFileOf(path, st, write)
	if lacks, ok := CarryOf(d).Asked[key]; ok {
		return lacks, nil
	}
	if !IsNamed(path) {
		return false, nil // what has lost this name, but not another one, is reported elsewhere
	}
	// While the tree stands still the first question is about everything that is new.
	if err := AskAhead(context.Background(), d); err != nil {
		return false, err
	}
	if lacks, ok := CarryOf(d).Asked[key]; ok {
		return lacks, nil
	}
	q := &image.Needs{}
	if err := addNeed(d, q, link, path, st, write, mapped); err != nil {
		return false, err
	}
	err := Ask(context.Background(), d, q)
	lacks, answered := CarryOf(d).Asked[key]
	if err == nil && !answered {
		err = os.ErrNotExist // renamed meanwhile
	}
	return lacks, err
}

// addNeed adds a file to a question.
func addNeed(d *kind.TreeDump, q *image.Needs, link, path string, st *unix.Stat_t, write, mapped bool) error {
	appending := write && !mapped && appends(link) // first, because Identity detects a reused descriptor
	id, err := Identity(d, link, path, st, write, mapped)
	if err != nil {
		return err
	}
	id.Memory = !carriesAll(d) || ownsMemory(d, path) // else it is asked about for no other reason, though it may be removed by now
	f := NamedFile(path, id)
	if appending {
		f.Flags = appendOnly
	}
	q.Files = append(q.Files, f)
	return nil
}

// NamedFile is a regular file that the destination opens by its path.
func NamedFile(path string, id *image.Identity) image.File {
	f := image.File{Kind: image.FileRegular, Path: path, Identity: id, Object: image.None, Pipe: image.None, Socket: image.None}
	if id.Written {
		f.Flags = unix.O_RDWR
	}
	return f
}

// Ask asks the destination.
func Ask(ctx context.Context, d *kind.TreeDump, q *image.Needs) error {
	most := int64(kind.MaxDigested)
	if d.Frozen {
		most = MaxFrozenDigested
	}
	if err := addDigests(ctx, d, q.Files, most); err != nil {
		return err
	}
	const atOnce = 10_000 // the answer has to fit into a frame
	for part := range slices.Chunk(q.Files, atOnce) {
		lacks, err := d.Ask(&image.Needs{Files: part, Frozen: d.Frozen})
		if err == nil && len(lacks) != len(part) {
			err = fmt.Errorf("it answered for %d of %d files", len(lacks), len(part))
		}
		if err != nil {
			return fmt.Errorf("asking the destination which files it lacks: %w", err)
		}
		for i := range part {
			f, id := &part[i], part[i].Identity
			key := askedFile{FileID: kind.FileID{Device: id.Device, Inode: id.Inode}, path: f.Path, written: id.Written, Log: id.Log}
			if !id.Written {
				key.bytes, key.mtime = id.Bytes, id.MTime
			}
			// A file on shared storage that was renamed meanwhile only seems to be missing.
			if !lacks[i] || d.Frozen || Reachable(d, f.Path, &unix.Stat_t{Dev: id.Device, Ino: id.Inode}) {
				CarryOf(d).Asked[key] = lacks[i]
			}
		}
	}
	return nil
}

// AskAhead asks, once in a look, about everything that the processes have open or mapped, and that was
// not asked about yet.
func AskAhead(ctx context.Context, d *kind.TreeDump) error {
	if !carriesAll(d) || CarryOf(d).askedAhead {
		return nil
	}
	CarryOf(d).askedAhead = true
	q := &image.Needs{}
	found := make(map[askedFile]bool)
	need := func(link, path string, st *unix.Stat_t, write, mapped bool) error {
		key := AskedFileOf(path, st, write)
		_, known := CarryOf(d).Asked[key]
		_, crosses := ObjectsOf(d).objectIndex[kind.IDOf(st)]
		if known || crosses || found[key] || !IsNamed(path) || copiedWhole(d, path) || !Reachable(d, path, st) {
			return nil
		}
		found[key] = true
		return addNeed(d, q, link, path, st, write, mapped)
	}
	for _, pid := range d.PIDs {
		p := procfs.Process{PID: pid}
		err := eachOpen(d, p, func(link, path string, st *unix.Stat_t, write bool) error { return need(link, path, st, write, false) })
		if err == nil {
			err = eachMapped(p, func(link, path string, st *unix.Stat_t, write bool) error { return need(link, path, st, write, true) })
		}
		if err != nil && !kind.IsGone(err) && !errors.Is(err, os.ErrNotExist) { // closed or unmapped since
			return err
		}
	}
	return Ask(ctx, d, q)
}

// Need notes that the tree needs a directory, a link or a named pipe, and all directories above it.
func Need(d *kind.TreeDump, path string) {
	for ; (carriesAll(d) || len(d.Logs) > 0) && !CarryOf(d).needed[path] && !copiedWhole(d, path); path = filepath.Dir(path) {
		CarryOf(d).needed[path] = true
	}
}

// Surroundings describes what is needed, as it is now.
func Surroundings(d *kind.TreeDump) (s image.Surroundings, err error) {
	there := make(map[string]bool)
	for _, path := range slices.Sorted(maps.Keys(CarryOf(d).needed)) { // outer ones first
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
func eachOpen(d *kind.TreeDump, p procfs.Process, f func(link, path string, st *unix.Stat_t, write bool) error) error {
	links, err := p.FDLinks()
	if err != nil {
		return err
	}
	for _, l := range links {
		if !strings.HasPrefix(l.Target, "/") || IsNamed(l.Target) && !mayCarry(d, l.Target) {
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
		if breaksLease(&info) && IsNamed(l.Target) { // carried in the freeze
			continue
		}
		if _, others := LogHolder(d, &kind.OpenFile{PID: p.PID, FD: l.FD, Link: l.Target, Info: info}); others {
			continue
		}
		if err := f(l.Path, NameOf(d, l.Target, st), st, info.Flags&unix.O_ACCMODE != unix.O_RDONLY); err != nil {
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
		if !kind.HasInode(v) || !IsNamed(v.Name) || v.Name == last && !v.Shared { // the parts of one lie together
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

// IsNamed reports what /proc calls a file with a name.
func IsNamed(path string) bool {
	_, deleted := procfs.CutDeleted(path)
	return strings.HasPrefix(path, "/") && !deleted
}

// NameOf is the path of a file that /proc calls so. One that has lost the name by which it was opened may have another one in that
// directory: so sem_open(3) makes its files, and so do those who link what was made by O_TMPFILE.
func NameOf(d *kind.TreeDump, name string, st *unix.Stat_t) string {
	path, deleted := procfs.CutDeleted(name)
	if !deleted || st.Nlink == 0 || st.Mode&unix.S_IFMT != unix.S_IFREG || filepath.Dir(path) == "/" { // as memfds are called
		return name
	}
	if other := ObjectsOf(d).otherNames[kind.IDOf(st)]; Reachable(d, other, st) {
		return other
	}
	entries, _ := os.ReadDir(filepath.Dir(path)) // or it has none there
	for _, e := range entries {
		if other := filepath.Join(filepath.Dir(path), e.Name()); e.Type().IsRegular() && Reachable(d, other, st) {
			ObjectsOf(d).otherNames[kind.IDOf(st)] = other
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
	return &st, !kind.IsKernelFile(fs.Type) && fs.Type != kind.MqueueMagic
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

// BeginScan forgets what the last look has found.
func BeginScan(d *kind.TreeDump, pids []int) {
	clear(ObjectsOf(d).objectHeld)
	clear(CarryOf(d).needed)
	d.PIDs, CarryOf(d).askedAhead = pids, false
	for _, dir := range d.Mirrored {
		Need(d, filepath.Dir(dir))
	}
}
