package kind

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// An OpenFile is an open file description as it is found at the source: by a descriptor of a
// process of the tree, or by one of ours, if it is on its way in a socket.
type OpenFile struct {
	PID, FD int    // one of the descriptors that lead to it
	In      *Place // what it is on its way in; nil: a process has it
	Link    string // what /proc/PID/fd/FD says
	Stat    unix.Stat_t
	Info    procfs.FDInfo
	Index   image.Index
	// A connection that was looked at, of which neither the device nor more of info is known.
	Socket *tcprepair.Socket
	Early  int // as of an image.File

	// Facts are those of the BPF pass over the table; nil if there was none.
	Facts *kstate.File

	// AtLink says that Link is known to lead to the file.
	AtLink bool

	fsType int64  // cached by FileSystem
	dir    string // /proc/PID/fd/, if known
	table  tableHandle
}

// FileID identifies a file on this host.
type FileID struct {
	Device, Inode uint64
	Segment       bool // of System V shared memory, which counts by itself on the same device
}

func CloseOnExec(set bool) uintptr {
	if set {
		return unix.O_CLOEXEC
	}
	return 0
}

func (o *OpenFile) String() string {
	if o.In != nil {
		return fmt.Sprintf("a descriptor in flight (SCM_RIGHTS) on %v", o.In)
	}
	return fmt.Sprintf("descriptor %d of process %d", o.FD, o.PID)
}

func (o *OpenFile) Subject() string { return Place{PID: o.PID, FD: o.FD}.Subject() }

// Path leads to the file itself.
func (o *OpenFile) Path() string {
	if o.dir != "" {
		return o.dir + strconv.Itoa(o.FD)
	}
	return procfs.Process{PID: o.PID}.Path(fmt.Sprintf("fd/%d", o.FD))
}

// Inspect reads what there is to read of any description.
func (o *OpenFile) Inspect() (err error) {
	p := procfs.Process{PID: o.PID}
	if o.Link, err = p.Link(fmt.Sprintf("fd/%d", o.FD)); err != nil {
		return err
	}
	if o.Info, err = p.FDInfo(o.FD); err != nil {
		return err
	}
	if err := unix.Stat(o.Path(), &o.Stat); err != nil {
		return fmt.Errorf("%v, %s: %w", o, o.Link, err)
	}
	return nil
}

// Duplicate gets this process a descriptor of the same open file description. It
// is to be closed soon.
func (o *OpenFile) Duplicate() (int, error) {
	if o.table.valid() {
		if fd, err := unix.PidfdGetfd(o.table.pidfd, o.FD, 0); err == nil {
			return fd, nil
		}
	}
	return Duplicate(o.PID, o.FD)
}

// BlockAlone reports what is on its way, and cannot move if no process has it open as well.
func (d *TreeDump) BlockAlone(o *OpenFile) {
	d.Block(migrate.CodeDescriptor, "try again after the program has received it, or make the sender keep it open until then", "%v is %s, which no process in the tree has open", o, o.Link)
}

// Duplicate gets this process a descriptor of what a process has as fd.
func Duplicate(pid, fd int) (int, error) { return Place{PID: pid, FD: fd}.Duplicate() }

// Flagged gives what was made for a file its flags, or closes it.
func Flagged(f *image.File, fd int, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	if err := SetStatusFlags(fd, f.Flags); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// SetStatusFlags gives a description that was not opened by a path its flags, but for O_ASYNC (turnOnSignals).
func SetStatusFlags(fd, flags int) error {
	const settable = unix.O_APPEND | unix.O_DIRECT | unix.O_NOATIME | unix.O_NONBLOCK
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags&settable); err != nil {
		return fmt.Errorf("setting flags %#o: %w", flags, err)
	}
	return nil
}

// Connection says that it is one, and all that was seen of it.
func (o *OpenFile) Connection(x *kstate.Descriptor, s *tcprepair.Socket) {
	o.Link, o.Socket = fmt.Sprintf("socket:[%d]", x.Inode), s
	o.Stat.Ino, o.Stat.Mode, o.Stat.Uid, o.Stat.Gid = x.Inode, x.Mode, x.UID, x.GID
	o.Info = procfs.FDInfo{Flags: x.Flags, Inode: x.Inode}
	if x.CloExec {
		o.Info.Flags |= unix.O_CLOEXEC
	}
}

// SamePath reports whether a path leads to what a link of /proc leads to.
func SamePath(path, link string, as ...int) bool {
	var a, b unix.Stat_t
	if StatAs(as, path, &a) != nil || unix.Stat(link, &b) != nil {
		return false
	}
	return a.Dev == b.Dev && a.Ino == b.Ino
}

// StatAs is stat(2), repeated with the credentials of processes if root is denied.
func StatAs(pids []int, path string, st *unix.Stat_t) error {
	if err := unix.Stat(path, st); !errors.Is(err, os.ErrPermission) {
		return err
	}
	var users sharedfs.Users
	for _, pid := range pids {
		if status, err := (procfs.Process{PID: pid}).Status(); err == nil {
			users = users.With(sharedfs.User{UID: status.UIDs[3], GID: status.GIDs[3], Groups: status.Groups})
		}
	}
	return users.Try(func() error { return unix.Stat(path, st) })
}

func IDOf(st *unix.Stat_t) FileID { return FileID{Device: st.Dev, Inode: st.Ino} }
