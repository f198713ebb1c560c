package file

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// objectState tracks objects, which keep their image index across rounds.
type objectState struct {
	Objects      []image.Object
	objectFiles  []*os.File // an open file of each object, to read it
	objectIndex  map[kind.FileID]image.Index
	objectHeld   map[image.Index]bool   // by what the present layout, or the image, consists of
	ObjectsSent  int                    // how many the layouts had
	written      map[image.Index]bool   // objects that the tree has, or had, open for writing
	mappedShared map[image.Index]bool   // or mapped for writing
	borrowed     map[image.Index]bool   // objects whose file is the program's own description
	otherNames   map[kind.FileID]string // of files that have lost the one by which they were opened
}

// ObjectsOf returns the objectState of a dump.
var ObjectsOf = kind.PerMigration(func() *objectState {
	return &objectState{
		objectIndex:  make(map[kind.FileID]image.Index),
		objectHeld:   make(map[image.Index]bool),
		written:      make(map[image.Index]bool),
		mappedShared: make(map[image.Index]bool),
		borrowed:     make(map[image.Index]bool),
		otherNames:   make(map[kind.FileID]string),
	}
})

// Close closes the files of the objects.
func (s *objectState) Close() error {
	var errs []error
	for _, f := range s.objectFiles {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	s.objectFiles = nil
	return errors.Join(errs...)
}

// heldBy is how many bytes of a file take up memory or disk (inode(7), st_blocks).
func heldBy(st *unix.Stat_t) uint64 { return uint64(st.Blocks) * 512 }

// NoteObject finds the place of the object that a link of /proc leads to, a new
// one if it was not met before. It is not one if the file can be opened by a
// path at the destination.
func NoteObject(d *kind.TreeDump, link, name string, st *unix.Stat_t) (image.Index, bool, error) {
	id := kind.IDOf(st)
	id.Segment = kind.IsSegment(name)
	if index, ok := ObjectsOf(d).objectIndex[id]; ok && ObjectsOf(d).Objects[index].Kind == image.ObjectDeletedFile && st.Nlink > 0 && carriesAll(d) {
		// An O_TMPFILE file was linked, and must stay one file with its new name. DropObjects closes the old object.
		delete(ObjectsOf(d).objectIndex, id)
		ObjectsOf(d).objectIndex[kind.FileID{Inode: uint64(index)}] = index
	} else if ok {
		return index, true, lookAgain(d, index, link, name, st)
	}
	var o image.Object
	path, deleted := procfs.CutDeleted(name)
	memfd, isMemfd := strings.CutPrefix(path, "/memfd:")
	switch {
	case !deleted || st.Nlink != 0 && !isMemfd:
		return image.None, false, nil
	case isMemfd:
		o.Kind, o.Name = image.ObjectMemfd, memfd
	case id.Segment:
		o.Kind, o.ID = image.ObjectSegment, int(st.Ino)
	case path == "/dev/zero", path == HugeAnonymous:
		o.Kind = image.ObjectSharedAnonymous
	default:
		o.Kind, o.Name = image.ObjectDeletedFile, filepath.Clean(path)
	}
	return addObject(d, id, o, link, name, st)
}

// addObject takes in one that was not met before. It is what st says: the program, which may have another file open without
// being allowed to read it (O_PATH), could have put that in its place.
func addObject(d *kind.TreeDump, id kind.FileID, o image.Object, link, name string, st *unix.Stat_t) (image.Index, bool, error) {
	flags := os.O_RDONLY
	if o.Kind == image.ObjectCarried {
		flags |= unix.O_NOATIME | unix.O_NONBLOCK // it stays, as it is, and nobody is to give up a lease
	}
	file, err := kind.OpenSame(link, flags, st)
	if err != nil && o.Kind == image.ObjectCarried && d.Frozen && carriesAll(d) {
		if file, err = borrowLeased(d, st, err); err == nil {
			ObjectsOf(d).borrowed[len(ObjectsOf(d).Objects)] = true
		}
	}
	if err != nil {
		return image.None, false, err
	}
	if o.HugePage, err = HugePageOf(kind.DescriptorPath(int(file.Fd()))); err != nil {
		return image.None, false, errors.Join(err, file.Close())
	}
	if o.HugePage != 0 && o.Kind == image.ObjectDeletedFile { // which needs no mount of hugetlbfs there
		o.Kind, o.Name = image.ObjectMemfd, filepath.Base(o.Name)
	}
	index := len(ObjectsOf(d).Objects)
	if o.Kind == image.ObjectCarried && InMemory(link) {
		ObjectsOf(d).written[index] = true // by a mapping, of which no time tells there
	}
	o.Space = objectSpace + uint32(index)
	ObjectsOf(d).Objects = append(ObjectsOf(d).Objects, o)
	ObjectsOf(d).objectFiles = append(ObjectsOf(d).objectFiles, file)
	ObjectsOf(d).objectIndex[id] = index
	return index, true, lookAgain(d, index, link, name, st)
}

// DropObjects lets go of objects that nobody has any more, with what is in them. System V shared memory is there without
// anybody. In the place of what the destination has not heard of it makes something that every host can.
func DropObjects(d *kind.TreeDump) error {
	var errs []error
	maps.DeleteFunc(ObjectsOf(d).objectIndex, func(_ kind.FileID, index image.Index) bool {
		o, sent := &ObjectsOf(d).Objects[index], index < ObjectsOf(d).ObjectsSent
		if ObjectsOf(d).objectHeld[index] {
			return false
		}
		if o.Detached = false; sent && o.Kind == image.ObjectSegment {
			return false
		}
		errs = append(errs, ObjectsOf(d).objectFiles[index].Close())
		ObjectsOf(d).objectFiles[index], o.Held, o.Carried = nil, 0, nil
		if !sent {
			*o = image.Object{Kind: image.ObjectMemfd, Space: o.Space}
		}
		return true
	})
	return errors.Join(errs...)
}

// lookAgain reads what can change of an object, which is behind a link of /proc that says name.
func lookAgain(d *kind.TreeDump, index image.Index, link, name string, st *unix.Stat_t) (err error) {
	o, before := &ObjectsOf(d).Objects[index], ObjectsOf(d).objectHeld[index]
	ObjectsOf(d).objectHeld[index] = true
	o.Bytes, o.Held, o.Mode, o.UID, o.GID = uint64(st.Size), heldBy(st), st.Mode&0o7777, st.Uid, st.Gid
	if !before && (o.Kind == image.ObjectMemfd || o.Kind == image.ObjectDeletedFile) {
		all, err := fsmeta.Attributes(kind.DescriptorPath(int(ObjectsOf(d).objectFiles[index].Fd())))
		if err != nil {
			return fmt.Errorf("reading the attributes of %s: %w", o.Name, err)
		}
		o.Attributes = slices.DeleteFunc(all, func(a image.Attribute) bool { return !strings.HasPrefix(a.Name, "user.") })
		if d.Frozen {
			o.MTime = st.Mtim.Nano()
		}
	}
	switch o.Kind {
	case image.ObjectMemfd:
		if o.Seals, err = unix.FcntlInt(ObjectsOf(d).objectFiles[index].Fd(), unix.F_GET_SEALS, 0); err != nil {
			return fmt.Errorf("reading seals of memfd %q: %w", o.Name, err)
		}
	case image.ObjectSegment:
		o.Detached = false // FindDetached knows better
		if err := dumpSegment(o); err != nil {
			_, gone := os.Stat(link) // detached and removed since
			return errors.Join(err, gone)
		}
	case image.ObjectCarried:
		if !before { // in this look
			o.Carried = &image.Carried{ATime: st.Atim.Nano(), MTime: st.Mtim.Nano()}
			if o.Carried.Attributes, err = fsmeta.Attributes(kind.DescriptorPath(int(ObjectsOf(d).objectFiles[index].Fd()))); err != nil {
				return fmt.Errorf("reading the attributes of %s: %w", o.Name, err)
			}
		}
		if err := disarm(ObjectsOf(d).objectFiles[index], o); err != nil {
			return err
		}
		if IsNamed(name) {
			if at, known := slices.BinarySearch(o.Carried.Paths, name); !known {
				o.Carried.Paths = slices.Insert(o.Carried.Paths, at, name)
			}
		}
	}
	return nil
}

// FindObjects looks for objects among the descriptors of a running process, so that they are there before it stands still.
func FindObjects(d *kind.TreeDump, p procfs.Process) error {
	return eachOpen(d, p, func(link, path string, st *unix.Stat_t, write bool) error {
		if _, _, err := Crossing(d, link, path, st, write, false); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil // closed since
	})
}

// MakeObject makes an empty object at the destination and returns a file by
// which it is written. Seals come later (FinishObject). init is as in kind.Namespace. Segments and files that go along
// are made otherwise: MakeSegment, Stage.Make.
func MakeObject(init int, o *image.Object, limit *rights.Limit, namer stage.Namer) (*os.File, error) {
	var file *os.File
	switch o.Kind {
	case image.ObjectMemfd:
		// Its mode may allow to execute it, which FinishObject cannot give to one that was made without.
		flags := unix.MFD_CLOEXEC | unix.MFD_ALLOW_SEALING | HugeFlags(unix.MFD_HUGETLB, o.HugePage)
		fd, err := unix.MemfdCreate(o.Name, flags|unix.MFD_EXEC)
		if err != nil { // Linux before 6.3, or forbidden (vm.memfd_noexec)
			fd, err = unix.MemfdCreate(o.Name, flags)
		}
		if err != nil {
			return nil, fmt.Errorf("creating memfd %q: %w", o.Name, err)
		}
		file = os.NewFile(uintptr(fd), "memfd:"+o.Name)
	case image.ObjectDeletedFile:
		var err error
		if file, err = deletedFile(init, o, limit, namer); err != nil {
			return nil, fmt.Errorf("recreating the deleted file %s: %w", o.Name, err)
		}
	case image.ObjectSharedAnonymous:
		var err error
		if file, err = sharedAnonymous(o.Bytes, o.HugePage); err != nil {
			return nil, fmt.Errorf("creating shared memory of %d bytes: %w", o.Bytes, err)
		}
		return file, nil
	default:
		return nil, fmt.Errorf("creating an object of kind %s: %w", o.Kind, errors.ErrUnsupported)
	}
	if err := file.Truncate(int64(o.Bytes)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// deletedFile makes one on the file system where it was. Under a limit that is in the nearest directory that the user can enter: he need not be
// allowed to write there, as where a library was.
func deletedFile(init int, o *image.Object, limit *rights.Limit, namer stage.Namer) (*os.File, error) {
	if limit == nil {
		return unnamedFile(stage.NearestDirectory(o.Name), stage.NearestDirectory(kind.Namespace{Init: init}.Path(o.Name)), o, namer)
	}
	for dir := filepath.Dir(o.Name); ; dir = filepath.Dir(dir) {
		at, err := limit.Find(kind.Namespace{Init: init}.Path("/"), dir+"/.", unix.O_DIRECTORY, unix.O_PATH)
		if err == nil {
			defer unix.Close(at)
			return unnamedFile(dir, kind.DescriptorPath(at), o, namer)
		}
		if dir == "/" {
			return nil, err
		}
	}
}

// unnamedFile makes a file without a name for an object, in a directory that is reached by the path way.
func unnamedFile(dir, way string, o *image.Object, namer stage.Namer) (*os.File, error) {
	mode := o.Mode & 0o777
	fd, err := unix.Open(way, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, mode)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EISDIR) {
		// A file system without O_TMPFILE: make one with a name and take that away.
		var file *os.File
		err := namer.Create(dir, func(name string) (err error) {
			file, err = os.OpenFile(filepath.Join(way, name), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
			return err
		})
		if err != nil {
			return nil, err
		}
		return file, errors.Join(os.Remove(file.Name()), file.Chmod(os.FileMode(mode)))
	}
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: dir, Err: err}
	}
	return os.NewFile(uintptr(fd), o.Name), nil
}

// sharedAnonymous makes memory as mmap(MAP_SHARED | MAP_ANONYMOUS) does and
// returns a file for it, which only its mapping can give.
func sharedAnonymous(size, hugePage uint64) (*os.File, error) {
	length := (size + image.PageSize - 1) / image.PageSize * image.PageSize
	memory, err := unix.Mmap(-1, 0, int(length), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE|HugeFlags(unix.MAP_HUGETLB, hugePage))
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(LinkTo(memory), os.O_RDWR, 0)
	return file, errors.Join(err, unix.Munmap(memory))
}

// LinkTo leads to what is behind a mapping of this process.
func LinkTo(memory []byte) string {
	start := kind.AddressOf(memory)
	end := start + (uint64(len(memory))+image.PageSize-1)/image.PageSize*image.PageSize
	return fmt.Sprintf("/proc/self/map_files/%x-%x", start, end)
}

// FinishObject gives an object that is complete the owner, mode, attributes and time that it had in the end, and
// the seals (fcntl(2), "File sealing"). What is attached gets its own later.
// Under a limit what was another user's becomes the tree's.
func FinishObject(file *os.File, o *image.Object, limit *rights.Limit) error {
	if o.Kind != image.ObjectMemfd && o.Kind != image.ObjectDeletedFile {
		return nil
	}
	uid, gid := limit.Owner(o.UID, o.GID)
	if err := file.Chown(int(uid), int(gid)); err != nil {
		return err
	}
	if err := unix.Fchmod(int(file.Fd()), o.Mode); err != nil { // second: a new owner takes bits away
		return &os.PathError{Op: "chmod", Path: file.Name(), Err: err}
	}
	for _, a := range o.Attributes {
		if err := unix.Fsetxattr(int(file.Fd()), a.Name, a.Value, 0); err != nil {
			return fmt.Errorf("%s: setting attribute %s: %w", file.Name(), a.Name, err)
		}
	}
	if o.MTime != 0 {
		if err := os.Chtimes(kind.DescriptorPath(int(file.Fd())), time.Time{}, time.Unix(0, o.MTime)); err != nil {
			return err
		}
	}
	if o.Seals == 0 {
		return nil
	}
	if _, err := unix.FcntlInt(file.Fd(), unix.F_ADD_SEALS, o.Seals); err != nil {
		return fmt.Errorf("sealing memfd %q: %w", o.Name, err)
	}
	return nil
}

// CheckSeals reports seals of a memfd that this kernel lacks.
func CheckSeals(c *kind.Check, o *image.Object) {
	const alwaysKnown = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE | unix.F_SEAL_FUTURE_WRITE
	newer := o.Seals &^ alwaysKnown
	if newer == 0 {
		return
	}
	fd, err := unix.MemfdCreate("pagurus-probe", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, newer)
		unix.Close(fd)
	}
	seals := fmt.Sprintf("the seals %#x", newer)
	if newer == unix.F_SEAL_EXEC {
		seals = "F_SEAL_EXEC"
	}
	switch {
	case errors.Is(err, unix.EINVAL):
		c.Unsupported(fmt.Sprintf("memfd %q", o.Name), seals)
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot test %s on the destination: %v", seals, err)
	}
}

// objectSpace is the first space number of objects.
const objectSpace = 1 << 20

// FinishObjects puts the objects that are still in use, and the directories they need, into the image.
func FinishObjects(d *kind.TreeDump) (err error) {
	if err := DropObjects(d); err != nil {
		return err
	}
	d.Image.Objects = slices.Clone(ObjectsOf(d).Objects)
	d.Image.Surroundings, err = Surroundings(d)
	return err
}

// Object is an object and an open file to read it by; nil if nobody has it any more.
type Object struct {
	image.Object
	File     *os.File
	Written  bool // the tree has, or had, it open for writing
	Mapped   bool // or a shared mapping through which it can write
	Borrowed bool // File is the program's own description, whose position must not change
}

// InMemory reports whether the files of a directory are kept in memory.
func InMemory(dir string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && (fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC)
}

// dumpSegment reads what a segment is beside its memory.
func dumpSegment(o *image.Object) error {
	var desc unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(o.ID, unix.IPC_STAT, &desc); err != nil {
		return fmt.Errorf("reading System V shared memory %d: %w", o.ID, err)
	}
	o.Key, o.Mode, o.UID, o.GID = desc.Perm.Key, desc.Perm.Mode, desc.Perm.Uid, desc.Perm.Gid
	return nil
}

// Objects lists all objects that were ever met.
func Objects(d *kind.TreeDump) []Object {
	all := make([]Object, len(ObjectsOf(d).Objects))
	for i := range all {
		all[i] = Object{ObjectsOf(d).Objects[i], ObjectsOf(d).objectFiles[i], ObjectsOf(d).written[i], ObjectsOf(d).mappedShared[i], ObjectsOf(d).borrowed[i]}
	}
	return all
}
