package resource

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A fileKind is one kind of thing that a descriptor may refer to.
type fileKind struct {
	// dump reads what is special about an open file description.
	dump func(*ProcessDump, *openFile, *image.File) error
	// check says, at the destination's preflight, what would not work there.
	check func(*Check, *image.File)
	// open makes the description in this process; the shell then takes it over.
	open func(*TreeRestore, *image.File) (int, error)
	// connect does what can be done only when the shell's table is complete;
	// fd is a number that the description has there.
	connect func(r *ProcessRestore, f *image.File, fd int) error
}

var fileKinds = map[image.FileKind]fileKind{
	image.FileRegular:   regularFile,
	image.FileDirectory: regularFile,
	image.FilePath:      regularFile,
	image.FileDevice:    deviceFile,
	image.FileObject:    objectFile,
	image.FileKernel:    procFile,
	image.FileGroup:     groupFile,
	image.FileNamespace: namespaceFile,
	image.FilePipe:      pipeEnd,
	image.FileTerminal:  terminalFile,
	image.FileHungUp:    hungUpTerminal,
	image.FileProcess:   processFile,
	image.FileEvent:     eventFile,
	image.FileTimer:     timerFile,
	image.FileSignal:    signalFile,
	image.FileSocket:    unixSocket,
	image.FileTCP:       tcpSocket,
	image.FileUDP:       udpSocket,
	image.FileNetlink:   netlinkSocket,
	image.FileRaw:       rawSocket,
	image.FilePacket:    packetSocket,
	image.FileLog:       logFile,
	image.FileQueue:     posixQueue,
	image.FileFanotify:  fanotifyFile,
}

func init() {
	// These look into the table themselves.
	fileKinds[image.FileEpoll] = epollFile
	fileKinds[image.FileInotify] = inotifyFile
}

// An openFile is an open file description as it is found at the source: by a descriptor of a
// process of the tree, or by one of ours, if it is on its way in a socket.
type openFile struct {
	pid, fd int    // one of the descriptors that lead to it
	in      *Place // what it is on its way in; nil: a process has it
	link    string // what /proc/PID/fd/FD says
	st      unix.Stat_t
	info    procfs.FDInfo
	index   image.Index
	// A connection that was looked at, of which neither the device nor more of info is known.
	socket *tcprepair.Socket
	early  int // as of an image.File
}

func (o *openFile) String() string {
	if o.in != nil {
		return fmt.Sprintf("a descriptor in flight (SCM_RIGHTS) on %v", o.in)
	}
	return fmt.Sprintf("descriptor %d of process %d", o.fd, o.pid)
}

func (o *openFile) subject() string { return Place{PID: o.pid, FD: o.fd}.subject() }

// path leads to the file itself.
func (o *openFile) path() string {
	return procfs.Process{PID: o.pid}.Path(fmt.Sprintf("fd/%d", o.fd))
}

// look reads what there is to read of any description.
func (o *openFile) look() (err error) {
	p := procfs.Process{PID: o.pid}
	if o.link, err = p.Link(fmt.Sprintf("fd/%d", o.fd)); err != nil {
		return err
	}
	if o.info, err = p.FDInfo(o.fd); err != nil {
		return err
	}
	if err := unix.Stat(o.path(), &o.st); err != nil {
		return fmt.Errorf("%v, %s: %w", o, o.link, err)
	}
	return nil
}

// borrow gets this process a descriptor of the same open file description. It
// is to be closed soon.
func (o *openFile) borrow() (int, error) { return borrow(o.pid, o.fd) }

// classify says of which kind a description is; false: of none that can move.
func (o *openFile) classify() (image.FileKind, bool) {
	const anon = "anon_inode:"
	if name, ok := strings.CutPrefix(o.link, anon); ok {
		kinds := map[string]image.FileKind{
			"[eventfd]": image.FileEvent, "[eventpoll]": image.FileEpoll, "[timerfd]": image.FileTimer,
			"[signalfd]": image.FileSignal, "inotify": image.FileInotify, "[inotify]": image.FileInotify,
			"[pidfd]": image.FileProcess, "[fanotify]": image.FileFanotify,
		}
		kind, known := kinds[name]
		return kind, known
	}
	if o.info.Flags&unix.O_PATH != 0 {
		return image.FilePath, true
	}
	switch o.st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		return image.FileRegular, true // or an object, which its dump finds out
	case unix.S_IFDIR:
		return image.FileDirectory, true
	case unix.S_IFIFO:
		return image.FilePipe, true
	case unix.S_IFCHR:
		if isTerminal(o.st.Rdev) {
			return image.FileTerminal, true
		}
		return image.FileDevice, plainDevices[o.st.Rdev]
	case unix.S_IFSOCK:
		return image.FileSocket, true // or of another family, which its dump finds out
	}
	return "", false
}

// descriptors: the table of descriptors, and all that it refers to.
var descriptors = processKind{
	name:        "descriptors",
	dumpsInTurn: true,
	partOf:      image.SharesFiles,
	dump:        dumpDescriptors,
	restore:     restoreDescriptors,
}

func dumpDescriptors(d *ProcessDump) error {
	fds, err := d.Proc.FDs()
	if err != nil {
		return err
	}
	open := make([]openFile, len(fds))
	for i, fd := range fds {
		open[i].pid, open[i].fd = d.Proc.PID, fd
	}
	if err := d.lookAtOnce(open); err != nil {
		return err
	}
	err = inParallel(len(open), func(i int) error {
		if open[i].socket != nil {
			return nil
		}
		return open[i].look()
	})
	if err != nil {
		return err
	}
	for i := range open {
		o := &open[i]
		if err := d.noteFile(o); err != nil {
			return err
		}
		d.Process.Descriptors = append(d.Process.Descriptors, image.Descriptor{
			FD: o.fd, File: o.index, CloExec: o.info.Flags&unix.O_CLOEXEC != 0,
		})
		if d.Process.Descriptors[i].CloExec && unix.Major(o.st.Rdev) == slaveMajor {
			d.closesOnExec(i)
		}
	}
	d.atLast(func() error { return d.dumpEpolls(open) })
	return nil
}

// closesOnExec asks whether the ith descriptor, a terminal's, is closed on exec. Where the file was opened by TIOCGPTPEER with O_CLOEXEC,
// the kernel shows that of all its descriptors for ever.
func (d *ProcessDump) closesOnExec(i int) {
	b := d.batch(d.first())
	get := b.Call(unix.SYS_FCNTL, uintptr(d.Process.Descriptors[i].FD), unix.F_GETFD, 0)
	d.then(func() error {
		flags, err := b.Result(get)
		d.Process.Descriptors[i].CloExec = flags&unix.FD_CLOEXEC != 0
		return err
	})
}

// noteFile finds a description's place in the image, a new one if it was not met before.
func (d *ProcessDump) noteFile(o *openFile) (err error) {
	at, same, err := d.findOpen(o)
	if err != nil {
		return err
	}
	if same {
		known := d.open[o.link][at]
		o.index = known.index
		if known.pid != o.pid { // whose record locks are others
			d.dumpRecordLocks(o)
		}
		return nil
	}
	if o.index, err = d.dumpFile(o); err != nil {
		return fmt.Errorf("%v, %s: %w", o, o.link, err)
	}
	d.dumpRecordLocks(o)
	d.open[o.link] = slices.Insert(d.open[o.link], at, o)
	return nil
}

// findOpen finds the same description among those that were met, or the place where it belongs. Only those that lead to
// the same file can be. There may be many: they are in the kernel's order.
func (d *TreeDump) findOpen(o *openFile) (at int, same bool, err error) {
	at, same = slices.BinarySearchFunc(d.open[o.link], o, func(other, o *openFile) int {
		order, failed := compareFiles(other.pid, o.pid, other.fd, o.fd)
		if failed != nil {
			err = fmt.Errorf("comparing %v and %v: %w", o, other, failed)
		}
		return [...]int{0, -1, 1}[order]
	})
	return at, same, err
}

// dumpFile adds a description to the image. One that cannot move is reported.
func (d *ProcessDump) dumpFile(o *openFile) (image.Index, error) {
	f := image.File{
		Flags: o.info.Flags &^ unix.O_CLOEXEC, Position: max(o.info.Position, 0),
		Object: image.None, Pipe: image.None, Socket: image.None,
	}
	kind, known := o.classify()
	switch {
	case o.socket != nil:
		f.Kind, f.TCP, f.Early = image.FileTCP, o.socket, o.early
		d.sharing.check(d.Findings, o, &f)
	case !known:
		d.passOver(o, &f)
	default:
		f.Kind = kind
		if err := d.dumpOwner(o, &f); err != nil {
			return 0, err
		}
		if err := fileKinds[kind].dump(d, o, &f); err != nil {
			return 0, err
		}
		d.dumpFileLocks(o, &f)
		if !d.meetLog(o, &f) {
			d.sharing.check(d.Findings, o, &f)
		}
	}
	if f.Kind == "" {
		f.Kind = kind
	}
	d.image.Files = append(d.image.Files, f)
	return len(d.image.Files) - 1, nil
}

// blockAlone reports what is on its way, and cannot move if no process has it open as well.
func (d *TreeDump) blockAlone(o *openFile) {
	d.Block(migrate.CodeDescriptor, "try again after the program has received it, or make the sender keep it open until then", "%v is %s, which no process in the tree has open", o, o.link)
}

// dumpEpolls reads the registrations of epoll sets, which needs all other descriptions to be known.
func (d *ProcessDump) dumpEpolls(open []openFile) error {
	for i := range open {
		f := &d.image.Files[open[i].index]
		if f.Kind == image.FileEpoll && f.Epoll == nil {
			if err := dumpEpoll(d, open, &open[i], f); err != nil {
				return fmt.Errorf("%v: %w", &open[i], err)
			}
		}
	}
	return nil
}

// borrow gets this process a descriptor of what a process has as fd.
func borrow(pid, fd int) (int, error) { return Place{PID: pid, FD: fd}.borrow() }

// openFiles opens everything that the tree has in this process.
func (r *TreeRestore) openFiles() error {
	if err := r.makePosixQueues(); err != nil {
		return err
	}
	if err := r.makeUnixSockets(); err != nil {
		return err
	}
	for i := range r.Image.Processes {
		for _, d := range r.Image.Processes[i].Descriptors {
			if err := r.openFile(d.File); err != nil {
				return err
			}
		}
	}
	return r.fillUnixSockets()
}

// restoreDescriptors hands the shell its descriptors over.
func restoreDescriptors(r *ProcessRestore) error {
	if len(r.Process.Descriptors) == 0 {
		return nil
	}
	if err := r.handOver(); err != nil {
		return fmt.Errorf("passing descriptors to the skeleton process: %w", err)
	}
	return nil
}

// openFile makes an open file description in this process, once.
func (r *TreeRestore) openFile(index image.Index) error {
	if _, ok := r.files[index]; ok {
		return nil
	}
	if err := r.all[0].Ctx.Err(); err != nil {
		return err
	}
	f := &r.Image.Files[index]
	fd, err := fileKinds[f.Kind].open(r, f)
	if err != nil {
		return fmt.Errorf("opening %s %s: %w", f.Kind, f.Path, err)
	}
	r.files[index] = fd
	if f.Owner != nil {
		if err := setFileOwner(fd, f.Owner); err != nil {
			return fmt.Errorf("setting the owner of %s %s: %w", f.Kind, f.Path, err)
		}
	}
	return errors.Join(setFileLocks(fd, f, false)...)
}

// flagged gives what was made for a file its flags, or closes it.
func flagged(f *image.File, fd int, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	if err := setStatusFlags(fd, f.Flags); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// setStatusFlags gives a description that was not opened by a path its flags, but for O_ASYNC (turnOnSignals).
func setStatusFlags(fd, flags int) error {
	const settable = unix.O_APPEND | unix.O_DIRECT | unix.O_NOATIME | unix.O_NONBLOCK
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags&settable); err != nil {
		return fmt.Errorf("setting flags %#o: %w", flags, err)
	}
	return nil
}
