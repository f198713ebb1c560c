package stage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
)

// A Stage makes ready what comes along with a process, as its Staging says. On a nil one there is nothing.
type Stage struct {
	plan     *Staging
	expected *Expected
	save     func() error

	ours  map[string]int              // our directories, open, by those that they are in
	dirs  map[string]*image.Directory // as they were described last, by path; nil: it is here already
	links map[string]stagedLink
	files map[int]*stagedFile // by object
	names map[string]bool     // of these
	dirty map[string]bool     // directories that have got another time by what was done in them

	storage  kind.Storage
	mirror   *mirror.Receiver // nil: see Mirror
	replaced []int            // descriptors of files that Publish replaces
}

type stagedLink struct {
	image.Link
	here bool // already
}

// A stagedFile has either names, of which the first is its own and the others are links to it, or none.
type stagedFile struct {
	top   string // the directory in whose directory of ours it is without a name
	names []string
}

// NewStage starts with nothing. Save keeps the plan.
func NewStage(plan *Staging, expected *Expected, save func() error) *Stage {
	return &Stage{
		plan: plan, expected: expected, save: save, ours: make(map[string]int), dirs: make(map[string]*image.Directory),
		links: make(map[string]stagedLink), files: make(map[int]*stagedFile), names: make(map[string]bool), dirty: make(map[string]bool),
	}
}

// Close lets go of them.
func (s *Stage) Close() error {
	var errs []error
	for _, fd := range s.ours {
		errs = append(errs, unix.Close(fd))
	}
	clear(s.ours)
	return errors.Join(errs...)
}

// Comes reports whether a directory comes along.
func (s *Stage) Comes(dir string) bool {
	if s != nil && s.mirror.Covers(dir) {
		return s.mirroredType(dir) == unix.S_IFDIR
	}
	return s != nil && s.dirs[dir] != nil
}

// Now is where a path leads until everything is in its place.
func (s *Stage) Now(path string) string {
	if !s.Comes(filepath.Dir(path)) {
		return path
	}
	if s.mirror.Covers(filepath.Dir(path)) {
		pool, dir, _ := s.mirror.Find(filepath.Dir(path))
		return filepath.Join(kind.DescriptorPath(pool), dir, filepath.Base(path))
	}
	top := s.top(path)
	return filepath.Join(kind.DescriptorPath(s.ours[top]), s.plan.tree(), strings.TrimPrefix(path, top))
}

// top is the innermost directory around a path that is here already.
func (s *Stage) top(path string) string {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if s.Comes(dir) {
			continue
		}
		if _, here := s.dirs[dir]; here || dir == "/" {
			return dir
		}
		if info, err := os.Stat(dir); err == nil && info.IsDir() {
			return dir
		}
	}
}

// Enter makes our directories for what is to have these paths.
func (s *Stage) Enter(paths ...string) error {
	var tops []string
	for _, path := range paths {
		if top := s.top(path); s.ours[top] == 0 && !slices.Contains(tops, top) {
			tops = append(tops, top)
		}
	}
	if len(tops) == 0 {
		return nil
	}
	for _, top := range tops {
		if err := replace.CheckDirectory(top); err != nil { // an append-only one would keep ours for ever
			return err
		}
	}
	for _, top := range tops {
		s.plan.Dirs = append(s.plan.Dirs, []byte(top))
	}
	if err := s.save(); err != nil {
		return err
	}
	for _, top := range tops {
		fd, err := s.plan.make(top)
		if err != nil {
			return fmt.Errorf("creating a staging directory in %s: %w", top, err)
		}
		s.ours[top] = fd
	}
	return nil
}

// make makes our directory in another one.
func (s *Staging) make(top string) (int, error) {
	outer, err := openDirectory(top)
	if err != nil {
		return -1, err
	}
	defer unix.Close(outer)
	if err := unix.Mkdirat(outer, s.Name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) { // by another path to the outer one
		return -1, err
	}
	ours, err := s.open(outer)
	if err != nil {
		return -1, err
	}
	// What is made in it is not to get what the outer one gives to all.
	if err = furnish(ours, &image.Directory{Mode: 0o700, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}); err == nil {
		err = unix.Mkdirat(ours, s.tree(), 0o700)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		unix.Close(ours)
		return -1, err
	}
	return ours, nil
}

// in calls f with the directory in which a path is made ready, and its last part.
func (s *Stage) in(path string, f func(dir int, base string) error) error {
	top := s.top(path)
	below, err := filepath.Rel(top, filepath.Dir(path))
	if err != nil {
		return err
	}
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_BENEATH}
	dir, err := unix.Openat2(s.ours[top], filepath.Join(s.plan.tree(), below), &how)
	if err == nil {
		err = f(dir, filepath.Base(path))
		unix.Close(dir)
	}
	if err != nil {
		return fmt.Errorf("staging %s: %w", path, err)
	}
	return nil
}

// change is in for what changes the directory.
func (s *Stage) change(path string, f func(dir int, base string) error) error {
	s.dirty[filepath.Dir(path)] = true
	return s.in(path, f)
}

// Has reports whether something that comes along will have a path.
func (s *Stage) Has(path string) bool {
	if s == nil {
		return false
	}
	if s.mirror.Covers(path) {
		return s.mirroredType(path) != 0
	}
	if s.mirror.InLayer(path) {
		return s.mirroredType(path) == unix.S_IFREG
	}
	link, ok := s.links[path]
	return s.names[path] || s.Comes(path) || ok && !link.here
}

// Open opens that where it is now.
func (s *Stage) Open(path string, flags int) (fd int, err error) {
	if s.isMirrored(path) {
		return s.openMirrored(path, flags)
	}
	err = s.in(path, func(dir int, base string) error {
		if fd, err = unix.Openat(dir, base, unix.O_PATH|unix.O_CLOEXEC|flags&kind.PathFlags, 0); err == nil {
			fd, err = kind.Reopen(fd, flags)
		}
		return err
	})
	return fd, err
}

// Make makes the file of an object, with nothing in it.
func (s *Stage) Make(number int, o *image.Object) (*os.File, error) {
	if err := s.Enter(o.Name); err != nil {
		return nil, err
	}
	top := s.top(o.Name)
	fd, err := unix.Openat(s.ours[top], s.plan.nameless(number), unix.O_RDWR|unix.O_CREAT|unix.O_EXCL|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("creating the copy of %s: %w", o.Name, err)
	}
	s.files[number] = &stagedFile{top: top}
	file := os.NewFile(uintptr(fd), o.Name)
	if err := file.Truncate(int64(o.Bytes)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// Arrange gives everything the name that it has at the source by now, and directories what they have beside. What cannot have
// its name has none until the next time: while the tree runs it may have been renamed when it was looked at. When it stands
// still that is an error.
func (s *Stage) Arrange(objects []image.Object, around *image.Surroundings, frozen bool) error {
	around = s.outsideLayers(around)
	names, err := namesOf(objects, frozen)
	if err == nil {
		err = s.adopt(objects, names)
	}
	if err != nil {
		return err
	}
	// First everybody gives up what he has no longer: another one may have it by now.
	for number, f := range s.files {
		if number >= len(objects) || objects[number].Carried != nil && slices.Equal(f.names, names[number]) {
			continue
		}
		if err := s.unname(number, f); err != nil {
			return err
		}
		if objects[number].Carried == nil { // the tree has it no longer
			if err := unix.Unlinkat(s.ours[f.top], s.plan.nameless(number), 0); err != nil {
				return fmt.Errorf("removing the staged copy of %s: %w", objects[number].Name, err)
			}
			delete(s.files, number)
		}
	}
	if err := s.removeOthers(around); err != nil {
		return err
	}
	if err := s.makeAround(around, names, frozen); err != nil {
		return err
	}
	for number, f := range s.files {
		if number >= len(objects) || len(f.names) > 0 || len(names[number]) == 0 {
			continue
		}
		if err := s.name(number, f, names[number]); err != nil {
			if frozen {
				return err
			}
			if err := s.unname(number, f); err != nil {
				return err
			}
		}
	}
	if err := s.furnishAround(around); err != nil || !frozen {
		return err
	}
	return s.approveReplacements()
}

// namesOf are the names of objects. Two cannot have the same, but one may have given it to the other while they were looked at.
func namesOf(objects []image.Object, frozen bool) ([][]string, error) {
	names, taken := make([][]string, len(objects)), make(map[string]bool)
	for i := range objects {
		c := objects[i].Carried
		if c == nil {
			continue
		}
		if at := slices.IndexFunc(c.Paths, func(path string) bool { return taken[path] }); at >= 0 {
			if frozen {
				return nil, fmt.Errorf("two carried files have the path %s", c.Paths[at])
			}
			continue
		}
		names[i] = c.Paths
		for _, path := range c.Paths {
			taken[path] = true
		}
	}
	return names, nil
}

// unname takes the names of a file away.
func (s *Stage) unname(number int, f *stagedFile) error {
	for i, path := range f.names {
		err := s.change(path, func(dir int, base string) error {
			if i > 0 {
				return unix.Unlinkat(dir, base, 0)
			}
			return unix.Renameat(dir, base, s.ours[f.top], s.plan.nameless(number))
		})
		if err != nil {
			return err
		}
		delete(s.names, path)
	}
	f.names = nil
	return nil
}

// name gives a file its names. It remembers those that it has got.
func (s *Stage) name(number int, f *stagedFile, names []string) error {
	for _, path := range names {
		if err := s.free(path); err != nil {
			return err
		}
		err := s.change(path, func(dir int, base string) error {
			if len(f.names) == 0 { // who has it open finds it by that name
				return unix.Renameat(s.ours[f.top], s.plan.nameless(number), dir, base)
			}
			return s.in(f.names[0], func(first int, its string) error { return unix.Linkat(first, its, dir, base, 0) })
		})
		if err != nil {
			return err
		}
		f.names, s.names[path] = append(f.names, path), true
	}
	return nil
}

// free reports as an error that a file or a link cannot come to a path, as something else is there, or nobody expects it.
func (s *Stage) free(path string) error {
	if s.Comes(filepath.Dir(path)) || s.storage.Stale.Disposable(path) {
		return nil
	}
	if !s.expected.allows(path) {
		return fmt.Errorf("cannot carry %s: it was opened after preflight, and the process's user cannot create it on the destination (try again): %w", path, fs.ErrPermission)
	}
	there, err := os.Lstat(path)
	if err != nil || there.Mode().IsRegular() && (s.storage.Stale.Has(path) || slices.Contains(s.storage.AsideFiles, path)) || s.plan.Over && (there.Mode().IsRegular() || there.Mode().Type() == fs.ModeSymlink) {
		return nil
	}
	return fmt.Errorf("cannot carry %s: it was created or modified on the destination during the migration: %w", path, fs.ErrExist)
}

// removeOthers removes links and directories that are not at the source any more, or not so.
func (s *Stage) removeOthers(around *image.Surroundings) error {
	links, dirs := make(map[string]image.Link, len(around.Links)), make(map[string]bool, len(around.Directories))
	for _, l := range around.Links {
		links[l.Path] = l
	}
	for i := range around.Directories {
		dirs[around.Directories[i].Path] = true
	}
	for path, l := range s.links {
		if links[path] == l.Link {
			continue
		}
		if !l.here {
			if err := s.change(path, func(dir int, base string) error { return unix.Unlinkat(dir, base, 0) }); err != nil {
				return err
			}
		}
		delete(s.links, path)
	}
	var gone []string
	for path, d := range s.dirs {
		if d != nil && !dirs[path] {
			gone = append(gone, path)
		}
	}
	slices.Sort(gone)
	for _, path := range slices.Backward(gone) { // inner ones first
		err := s.change(path, func(dir int, base string) error { return unix.Unlinkat(dir, base, unix.AT_REMOVEDIR) })
		if errors.Is(err, unix.ENOTEMPTY) {
			continue // it was removed while the tree was looked at
		}
		if err != nil {
			return err
		}
		delete(s.dirs, path)
	}
	return nil
}

// makeAround makes the directories and links that are not here, and our directories for all that will be in others.
func (s *Stage) makeAround(around *image.Surroundings, names [][]string, frozen bool) error {
	var dirs, all []string
	for i := range around.Directories {
		path := around.Directories[i].Path
		if _, known := s.dirs[path]; known {
			continue
		}
		here := false
		if !s.Comes(filepath.Dir(path)) {
			info, err := os.Stat(path)
			if _, there := os.Lstat(path); err == nil && !info.IsDir() || err != nil && there == nil {
				return fmt.Errorf("cannot create the directory %s: the destination has another type of file at that path: %w", path, fs.ErrExist)
			}
			here = err == nil
		}
		if here {
			s.dirs[path] = nil
			continue
		}
		if err := s.free(path); err != nil {
			if frozen {
				return err
			}
			continue
		}
		s.dirs[path] = &image.Directory{} // it has nothing yet
		dirs = append(dirs, path)
	}
	var links []*image.Link
	for i := range around.Links {
		l := &around.Links[i]
		if _, known := s.links[l.Path]; known {
			continue
		}
		if !s.Comes(filepath.Dir(l.Path)) {
			if isHere(l) {
				s.links[l.Path] = stagedLink{*l, true}
				continue
			}
			if err := s.free(l.Path); err != nil {
				if frozen {
					return err
				}
				continue
			}
		}
		links, all = append(links, l), append(all, l.Path)
	}
	for number, f := range s.files {
		if number < len(names) && len(f.names) == 0 {
			all = append(all, names[number]...)
		}
	}
	if err := s.Enter(append(all, dirs...)...); err != nil {
		return err
	}
	for _, path := range dirs {
		if err := s.change(path, func(dir int, base string) error { return unix.Mkdirat(dir, base, 0o700) }); err != nil {
			return err
		}
	}
	for _, l := range links {
		if err := s.change(l.Path, func(dir int, base string) error { return makeLink(dir, base, l) }); err != nil {
			return err
		}
		s.links[l.Path] = stagedLink{*l, false}
	}
	return nil
}

// isHere reports whether this host has the same at its path.
func isHere(l *image.Link) bool {
	if l.To == "" {
		info, err := os.Stat(l.Path)
		return err == nil && info.Mode().Type() == fs.ModeNamedPipe
	}
	to, err := os.Readlink(l.Path)
	return err == nil && to == l.To
}

func makeLink(dir int, base string, l *image.Link) (err error) {
	if l.To != "" {
		err = unix.Symlinkat(l.To, dir, base)
	} else if err = unix.Mkfifoat(dir, base, 0); err == nil {
		err = unix.Fchmodat(dir, base, l.Mode, 0) // whatever the umask is
	}
	if err != nil {
		return err
	}
	then := unix.NsecToTimespec(l.MTime)
	return errors.Join(
		unix.Fchownat(dir, base, int(l.UID), int(l.GID), unix.AT_SYMLINK_NOFOLLOW),
		unix.UtimesNanoAt(dir, base, []unix.Timespec{then, then}, unix.AT_SYMLINK_NOFOLLOW),
	)
}

// furnishAround gives directories what they have beside their content, when that is complete.
func (s *Stage) furnishAround(around *image.Surroundings) error {
	for i := range around.Directories {
		d := &around.Directories[i]
		if was := s.dirs[d.Path]; was == nil || !s.dirty[d.Path] && reflect.DeepEqual(was, d) {
			continue
		}
		fd, err := s.Open(d.Path, unix.O_RDONLY|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		if err := errors.Join(furnish(fd, d), unix.Close(fd)); err != nil {
			return fmt.Errorf("setting the metadata of directory %s: %w", d.Path, err)
		}
		s.dirs[d.Path] = d
	}
	clear(s.dirty)
	return nil
}

// furnish gives a file or a directory its owner, attributes, mode and time.
func furnish(fd int, d *image.Directory) error {
	if err := unix.Fchown(fd, int(d.UID), int(d.GID)); err != nil {
		return err
	}
	if err := fsmeta.SetAttributes(kind.DescriptorPath(fd), d.Attributes); err != nil {
		return err
	}
	if err := unix.Fchmod(fd, d.Mode); err != nil { // after the owner, whose change takes bits away
		return err
	}
	if d.MTime == 0 {
		return nil
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(d.MTime)}
	return unix.UtimesNanoAt(unix.AT_FDCWD, kind.DescriptorPath(fd), times, 0)
}

// FinishCarried gives a file that is complete what it has beside its content, and sees that it is on the disk.
func FinishCarried(file *os.File, o *image.Object) error {
	fd, c := int(file.Fd()), o.Carried
	err := furnish(fd, &image.Directory{Mode: o.Mode, UID: o.UID, GID: o.GID, Attributes: c.Attributes})
	if err == nil {
		times := []unix.Timespec{unix.NsecToTimespec(c.ATime), unix.NsecToTimespec(c.MTime)}
		err = unix.UtimesNanoAt(unix.AT_FDCWD, kind.DescriptorPath(fd), times, 0)
	}
	if err == nil {
		err = file.Sync()
	}
	if err != nil {
		return fmt.Errorf("finishing the copy of %s: %w", o.Name, err)
	}
	return nil
}

// NearestDirectory is the directory that path is in or, if it is not there, the next one above.
func NearestDirectory(path string) string {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if info, err := os.Stat(dir); err == nil && info.IsDir() || dir == "/" {
			return dir
		}
	}
}

// namesIn lists what is in an open directory.
func namesIn(fd int) ([]string, error) {
	own, err := unix.Openat(fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	dir := os.NewFile(uintptr(own), ".")
	defer dir.Close()
	return dir.Readdirnames(-1)
}
