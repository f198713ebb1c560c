package file

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// RecordLocks handles POSIX record locks (fcntl(2)), which belong to the process. The
// other kinds, OFD locks and flock(2), belong to descriptions and are taken
// by [SetFileLocks] and [TakeFlocks].
//
// Both hosts may see the same file, so the source lets go of its locks inside
// the freeze and the destination takes them before it is prepared; if it
// cannot, the migration aborts and the source takes them back.
var RecordLocks = kind.Process{
	Name:   "record locks",
	PartOf: image.SharesFiles,
	Restore: func(r *kind.ProcessRestore) error {
		return errors.Join(setRecordLocks(r.Ctx, r.Process, r.Image.Files, r.Shell, false)...)
	},
}

// A LockError says which lock could not be taken or released.
type LockError struct {
	Lock image.Lock
	Path string
	Err  error
}

func (e *LockError) Error() string {
	kind := map[image.LockKind]string{image.LockPOSIX: "POSIX", image.LockOFD: "OFD", image.LockFlock: "flock", image.LockLease: "F_SETLEASE"}[e.Lock.Kind]
	how, where := "read", ""
	if e.Lock.Write {
		how = "write"
	}
	switch {
	case e.Lock.Kind == image.LockFlock, e.Lock.Kind == image.LockLease:
	case e.Lock.Len == 0:
		where = fmt.Sprintf(" from byte %d", e.Lock.Start)
	default:
		where = fmt.Sprintf(", bytes %d to %d", e.Lock.Start, e.Lock.Start+e.Lock.Len-1)
	}
	why := e.Err.Error()
	if e.taken() {
		why = "another process holds it"
	}
	return fmt.Sprintf("%s %s lock on %s%s: %s", kind, how, e.Path, where, why)
}

func (e *LockError) Unwrap() error { return e.Err }

func (e *LockError) taken() bool {
	return errors.Is(e.Err, unix.EAGAIN) || errors.Is(e.Err, unix.EACCES)
}

// DumpFileLocks notes the locks that belong to a description.
func DumpFileLocks(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) {
	for _, held := range o.Info.Locks {
		l := lockOf(&held)
		switch {
		case held.Waiting: // a thread sleeps in the call, which it makes again
		case held.Kind == recordLock:
		case held.Kind == "OFDLCK":
			l.Kind = image.LockOFD
			f.Locks = append(f.Locks, l)
		case held.Kind == "FLOCK":
			l.Kind, l.Owner = image.LockFlock, flockOwner(d, o, held.PID)
			f.Locks = append(f.Locks, l)
		case held.Kind == leaseLock:
			l.Kind = image.LockLease
			f.Locks = append(f.Locks, l)
			checkLease(d, o, f, &held)
		default:
			d.Block(migrate.CodeDescriptor, "make the program release the lock first", "%v (%s) holds a lock of unsupported type %s", o, o.Link, held.Kind)
		}
	}
}

// DumpRecordLocks notes those that the process has taken by way of a description.
func DumpRecordLocks(d *kind.ProcessDump, o *kind.OpenFile) {
	for _, held := range o.Info.Locks {
		if held.Kind != recordLock || held.Waiting {
			continue
		}
		l := lockOf(&held)
		l.Kind, l.File = image.LockPOSIX, o.Index
		d.Process.Locks = append(d.Process.Locks, l)
	}
}

// CheckMappedLocks reports locks of descriptions that a mapping keeps though the descriptor is closed: nobody could release them, or take them
// again. The kernel takes its time to list all, so the tree runs by now.
func CheckMappedLocks(d *kind.TreeDump, m *image.Image) error {
	all, err := procfs.Locks()
	for _, l := range all {
		locked := func(f *image.File) bool { return f.Identity != nil && f.Identity.Inode == l.Inode }
		pid := l.PID
		if l.Kind != "OFDLCK" && (l.Kind != "FLOCK" || kind.MemberOf(m, pid) == nil) || len(kind.HeldFiles(m, locked)) > 0 {
			continue
		}
		switch at := slices.IndexFunc(m.Files, func(f image.File) bool { return locked(&f) }); {
		case at < 0:
		case l.Kind == "OFDLCK": // the kernel does not say whose
			d.Warn(migrate.CodeLost, "make the program keep the file open", "%s has an OFD lock (F_OFD_SETLK), which will be lost if the process holds it only through a mapping", m.Files[at].Path)
		case strings.Contains(m.Files[at].Path, "/hsperfdata_"): // as every JVM has; it guards what jps(1) and jstat(1) read, none of the program's data
			d.Warn(migrate.CodeLost, "", "the lock on %s (JVM statistics of process %d) will be lost; a JVM in another PID namespace may delete the file as stale", m.Files[at].Path, pid)
		default:
			d.BlockUnlessAs(d.Consent, migrate.CodeDatabase, migrate.CodeDescriptor, "make the program keep the file open", "process %d holds a lock on %s only through a mapping, so the lock would be lost", pid, m.Files[at].Path)
		}
	}
	return err
}

// recordLock is how /proc calls those of fcntl(2).
const recordLock = "POSIX"

func lockOf(held *procfs.Lock) image.Lock {
	l := image.Lock{File: image.None, Write: held.Write, Start: held.Start}
	if held.End >= 0 {
		l.Len = held.End - held.Start + 1
	}
	return l
}

// lockABI is struct flock (include/uapi/asm-generic/fcntl.h).
type lockABI struct {
	_      structs.HostLayout
	typ    int16
	whence int16
	_      int32
	start  int64
	length int64
	pid    int32
	_      int32
}

func lockABIOf(l *image.Lock) lockABI {
	typ := int16(unix.F_RDLCK)
	if l.Write {
		typ = unix.F_WRLCK
	}
	return lockABI{typ: typ, whence: io.SeekStart, start: l.Start, length: l.Len}
}

// SetFileLocks takes or releases the OFD locks of a description, by a descriptor of it. All are tried.
func SetFileLocks(fd int, f *image.File, release bool) []error {
	return setLocksOfKind(fd, f, image.LockOFD, release)
}

func setLocksOfKind(fd int, f *image.File, only image.LockKind, release bool) (errs []error) {
	for i := range f.Locks {
		if f.Locks[i].Kind != only {
			continue
		}
		if err := setFileLock(fd, &f.Locks[i], release); err != nil {
			errs = append(errs, &LockError{f.Locks[i], f.Path, err})
		}
	}
	return errs
}

func setFileLock(fd int, l *image.Lock, release bool) error {
	if l.Kind == image.LockFlock {
		return unix.Flock(fd, flockOperation(l, release))
	}
	abi := lockABIOf(l)
	lock := unix.Flock_t{Type: abi.typ, Whence: abi.whence, Start: abi.start, Len: abi.length}
	if release {
		lock.Type = unix.F_UNLCK
	}
	return unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &lock)
}

// HasLocks reports whether a tree holds any.
func HasLocks(m *image.Image) bool {
	for i := range m.Processes {
		if len(m.Processes[i].Locks) > 0 {
			return true
		}
	}
	for i := range m.Files {
		if len(m.Files[i].Locks) > 0 {
			return true
		}
	}
	return false
}

// HasPassedLocks reports whether a file that is on its way in a unix socket alone holds any.
func HasPassedLocks(m *image.Image) bool { return len(passedLocks(m)) > 0 }

func passedLocks(m *image.Image) []kind.HeldFile {
	if !kind.HasPassed(m) {
		return nil
	}
	return slices.DeleteFunc(kind.HeldFiles(m, func(f *image.File) bool { return len(f.Locks) > 0 }), func(h kind.HeldFile) bool { return h.Passed == 0 })
}

// ReleasePassedLocks lets go of those, which ReleaseLocks does not know yet. The processes stand still.
func ReleasePassedLocks(m *image.Image) error { return releaseHeld(passedLocks(m)) }

// ReleaseDescriptionLocks releases the flock and OFD locks of a frozen tree, without running any of its threads.
func ReleaseDescriptionLocks(m *image.Image) error {
	return releaseHeld(kind.HeldFiles(m, func(f *image.File) bool { return len(f.Locks) > 0 }))
}

func releaseHeld(files []kind.HeldFile) error {
	var errs []error
	for _, h := range files {
		errs = append(errs, setDescriptionLocks(h, true)...)
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("releasing file locks: %w", err)
	}
	return nil
}

// ReleaseLocks lets go of all locks of a dumped tree. The processes must be as
// they were dumped: stopped, and able to make remote calls.
func ReleaseLocks(ctx context.Context, m *image.Image, stopped []*parasite.Process) error {
	if err := errors.Join(setLocks(ctx, m, stopped, true)...); err != nil {
		return fmt.Errorf("releasing file locks: %w", err)
	}
	return nil
}

// RetakeLocks takes back what ReleaseLocks has released, as far as it can.
// taken are the locks that somebody else has by now; it may be called again.
func RetakeLocks(ctx context.Context, m *image.Image, stopped []*parasite.Process) (taken []error, err error) {
	var errs []error
	for _, err := range setLocks(ctx, m, stopped, false) {
		if lock, ok := errors.AsType[*LockError](err); ok && lock.taken() {
			taken = append(taken, err)
		} else {
			errs = append(errs, err)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return taken, fmt.Errorf("reacquiring file locks: %w", err)
	}
	return taken, nil
}

// StillOpen returns the processes of a tree that has run since its image was taken, without the descriptors that they have closed or
// have for other files by now, and without record locks of these. A file of which the image has no identity is taken for the same.
func StillOpen(m *image.Image) []image.Process {
	all := slices.Clone(m.Processes)
	for i := range all {
		p := &all[i]
		living := procfs.Process{PID: procfs.Process{PID: p.PID}.Living()}
		p.Descriptors = slices.DeleteFunc(slices.Clone(p.Descriptors), func(d image.Descriptor) bool {
			var st unix.Stat_t
			err, id := unix.Stat(living.Path(fmt.Sprint("fd/", d.FD)), &st), m.Files[d.File].Identity
			return errors.Is(err, unix.ENOENT) || err == nil && id != nil && (st.Dev != id.Device || st.Ino != id.Inode)
		})
		p.Locks = slices.DeleteFunc(slices.Clone(p.Locks), func(l image.Lock) bool {
			_, open := DescriptorOf(p, l.File)
			return !open
		})
	}
	return all
}

// setLocks tries all of them, whatever becomes of one.
func setLocks(ctx context.Context, m *image.Image, stopped []*parasite.Process, release bool) (errs []error) {
	if !HasLocks(m) {
		return nil
	}
	if !release {
		retakeFlocks(ctx, m, stopped)
	}
	for i := range m.Processes {
		p, target := &m.Processes[i], stopped[i]
		if target == nil && len(p.Locks) == 0 { // only the freezer holds it
			continue
		}
		errs = append(errs, setRecordLocks(ctx, p, m.Files, target, release)...)
		if err := target.ReleaseScratch(ctx); err != nil {
			errs = append(errs, err)
		}
	}
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return len(f.Locks) > 0 }) {
		errs = append(errs, setDescriptionLocks(h, release)...)
	}
	return append(errs, setWriteLeases(ctx, m, stopped, release)...)
}

func setDescriptionLocks(h kind.HeldFile, release bool) []error {
	own, err := h.Duplicate()
	if err != nil {
		return []error{err}
	}
	defer unix.Close(own)
	return append(SetFileLocks(own, h.File, release), setLocksOfKind(own, h.File, image.LockFlock, release)...)
}

// setRecordLocks acts inside the process: record locks belong to its table of
// descriptors. All are tried.
func setRecordLocks(ctx context.Context, p *image.Process, files []image.File, target *parasite.Process, release bool) (errs []error) {
	for rest := p.Locks; len(rest) > 0; {
		b := target.First().Batch(ctx)
		for n := range rest {
			if b.Room() < lockRoom {
				break
			}
			fd, ok := DescriptorOf(p, rest[n].File)
			if !ok {
				return append(errs, &LockError{rest[n], files[rest[n].File].Path, errors.New("the process has no descriptor for the file")})
			}
			abi := lockABIOf(&rest[n])
			if release {
				abi.typ = unix.F_UNLCK
			}
			b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETLK, parasite.Struct(b, &abi))
		}
		if err := b.Run(ctx); err != nil {
			return append(errs, err)
		}
		for i := range b.Len() {
			if _, err := b.Result(i); err != nil {
				errs = append(errs, &LockError{rest[i], files[rest[i].File].Path, err})
			}
		}
		rest = rest[b.Len():]
	}
	return errs
}

// lockRoom is more than the call and the memory for one lock take in a batch.
const lockRoom = 256

// DescriptorOf is a descriptor of the process that refers to a description.
func DescriptorOf(p *image.Process, file image.Index) (int, bool) {
	for _, d := range p.Descriptors {
		if d.File == file {
			return d.FD, true
		}
	}
	return 0, false
}
