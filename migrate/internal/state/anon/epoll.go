package anon

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/parasite"
)

// EpollFile handles epoll(7). A registration belongs to an open file description and
// to the number under which it was registered, which may be closed or another
// description's by now.
var EpollFile = kind.File{
	Dump:  dumpBusyPoll, // and DumpEpoll, when all others are known
	Check: checkBusyPoll,
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
		if err == nil && f.BusyPoll != 0 {
			if err := kind.IoctlSet(fd, epollSetParameters, &f.BusyPoll); err != nil {
				return 0, errors.Join(fmt.Errorf("setting busy-poll parameters: %w", err), unix.Close(fd))
			}
		}
		return kind.Flagged(f, fd, err)
	},
	Connect: restoreEpoll,
}

// DumpEpoll reads the registrations from lines like
//
//	tfd:        5 events:       19 data: ffffffff00000007  pos:0 ino:80d sdev:f
func DumpEpoll(d *kind.ProcessDump, open []kind.OpenFile, o *kind.OpenFile, f *image.File) error {
	f.Epoll = []image.Watch{}
	device, err := socketDevice()
	if err != nil {
		return err
	}
	sockets := make(map[int]uint64) // the inodes of sockets, by their numbers
	for i := range open {
		if open[i].Stat.Mode&unix.S_IFMT == unix.S_IFSOCK {
			sockets[open[i].FD] = open[i].Stat.Ino
		}
	}
	var previous uint64       // the kernel address of the last file that had to be searched for
	same := make(map[int]int) // how often a number was met
	for _, line := range o.Info.Lines {
		if line.Name != "tfd" {
			continue
		}
		w, of, err := parseWatch(line.Value)
		if err != nil {
			return err
		}
		// A socket has one open file description, which need not be looked for.
		if inode, is := sockets[w.FD]; is && of == (kernelFile{device, inode}) {
			w.File = fileOf(d, w.FD)
		} else {
			w.File, err = watched(d, o, w.FD, same[w.FD], of.inode, &previous)
		}
		same[w.FD]++
		if err != nil {
			return err
		}
		if w.File == image.None {
			d.Block(migrate.CodeDescriptor, "make the program remove the file from the epoll set", "%v (epoll) watches a file that no process in the tree has open", o)
			continue
		}
		if d.Image.Files[w.File].Kind == image.FileSignal { // which hears of the signals of who registers it (signalfd(2), "epoll(7) semantics")
			if _, has := file.DescriptorOf(d.Process, w.File); !has {
				d.BlockUnless(d.Consent, migrate.CodeDescriptor, "make this process close the epoll descriptor", "%v (epoll) watches a signalfd of another process and would no longer report its signals", o)
			}
		}
		f.Epoll = append(f.Epoll, w)
	}
	return nil
}

// A kernelFile is what the kernel tells of a registered file: its device, in its own
// encoding, and its inode.
type kernelFile struct{ device, inode uint64 }

// socketDevice is the device of all sockets.
func socketDevice() (uint64, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, err
	}
	const minorBits = 20 // include/linux/kdev_t.h
	return uint64(unix.Major(st.Dev))<<minorBits | uint64(unix.Minor(st.Dev)), nil
}

func parseWatch(value string) (w image.Watch, of kernelFile, err error) {
	// The number stands first, then names, each followed by its value.
	w.File = image.None
	number, rest, _ := strings.Cut(strings.TrimSpace(value), " ")
	fd, err := strconv.ParseUint(number, 10, 31)
	w.FD = int(fd)
	errs := []error{err}
	for {
		name, after, ok := strings.Cut(rest, ":")
		if !ok {
			break
		}
		var text string
		text, rest, _ = strings.Cut(strings.TrimLeft(after, " \t"), " ")
		var err error
		switch strings.TrimSpace(name) {
		case "events":
			var events uint64
			events, err = strconv.ParseUint(text, 16, 32)
			w.Events = uint32(events)
		case "data":
			w.Data, err = strconv.ParseUint(text, 16, 64)
		case "ino":
			of.inode, err = strconv.ParseUint(text, 16, 64)
		case "sdev":
			of.device, err = strconv.ParseUint(text, 16, 64)
		}
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return w, of, fmt.Errorf("registration %q: %w", value, err)
	}
	return w, of, nil
}

// fileOf is what one of the process's descriptors refers to.
func fileOf(d *kind.ProcessDump, fd int) image.Index { return fileAt(d.Process, fd) }

func fileAt(p *image.Process, fd int) image.Index {
	all := p.Descriptors // by their numbers
	if i, found := slices.BinarySearchFunc(all, fd, func(x image.Descriptor, fd int) int { return x.FD - fd }); found {
		return all[i].File
	}
	return image.None
}

// eventABI is struct epoll_event, which is packed on this architecture
// (include/uapi/linux/eventpoll.h).
type eventABI struct {
	_      structs.HostLayout
	events uint32
	low    uint32
	high   uint32
}

// restoreEpoll registers everything again. What was reported and is not to be reported before the program says so
// (EPOLLONESHOT) comes first: the kernel only ever registers what is to be, so that is reported to us.
func restoreEpoll(r *kind.ProcessRestore, f *image.File, fd int) error {
	watches := pendingWatches(r, f)
	if len(watches) == 0 {
		return nil
	}
	reported := 0
	set := newRegistrar(r, fd)
	for _, w := range watches {
		if _, ok := r.Files[w.File]; !ok {
			return fmt.Errorf("the epoll set watches file %d, which no process has open", w.File)
		}
		if !isSilent(w.Events) {
			continue
		}
		ready, err := readiness(r.Files[w.File])
		if err != nil {
			return err
		}
		if ready != 0 {
			reported++
		}
		w.Events |= ready
		set.add(w)
	}
	if err := set.Run(); err != nil {
		return err
	}
	if err := takeReports(r.Process.PID, fd, reported); err != nil {
		return err
	}
	for _, w := range watches {
		if !isSilent(w.Events) {
			set.add(w)
		}
	}
	return set.Run()
}

// isSilent reports a registration of which nothing is reported now, not even errors.
func isSilent(events uint32) bool {
	const flags = unix.EPOLLET | unix.EPOLLONESHOT | unix.EPOLLWAKEUP | unix.EPOLLEXCLUSIVE
	return events&^flags == 0
}

// readiness is what poll(2) has to say of a file.
func readiness(fd int) (uint32, error) {
	for {
		poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | unix.POLLOUT | unix.POLLPRI | unix.POLLRDHUP}}
		if _, err := unix.Poll(poll, 0); !errors.Is(err, unix.EINTR) {
			return uint32(uint16(poll[0].Revents)), err
		}
	}
}

// takeReports takes as many events out of an epoll set.
func takeReports(pid, fd, count int) error {
	if count == 0 {
		return nil
	}
	own, err := kind.Duplicate(pid, fd)
	if err != nil {
		return err
	}
	defer unix.Close(own)
	for events := make([]unix.EpollEvent, count); count > 0; {
		n, err := unix.EpollWait(own, events, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n == 0 {
			return errors.Join(err, fmt.Errorf("epoll did not report %d ready files", count))
		}
		count -= n
	}
	return nil
}

// A registrar makes registrations in an epoll set of the shell.
type registrar struct {
	*kind.Script
	r        *kind.ProcessRestore
	set      int
	numbers  map[image.Index]int      // of the shell's files
	occupant map[int]image.Descriptor // by its number
	spare    int                      // the first number that is free, and so are those above
}

func newRegistrar(r *kind.ProcessRestore, set int) *registrar {
	s := &registrar{Script: r.Script(), r: r, set: set, numbers: make(map[image.Index]int), occupant: make(map[int]image.Descriptor)}
	for _, d := range r.Process.Descriptors {
		s.numbers[d.File] = d.FD
		s.occupant[d.FD] = d
		s.spare = d.FD + 1
	}
	return s
}

// add registers a file under the number that it had then.
func (s *registrar) add(w image.Watch) {
	set := s.set
	if w.FD == set { // which has to give way
		set = s.spare
	}
	add := registration(set, w)
	there, taken := s.occupant[w.FD]
	if taken && there.File == w.File {
		s.Add(add)
		return
	}
	number, ok := s.numbers[w.File]
	if !ok {
		number = s.fetch(w.File)
	}
	// Give the description its former number for a moment.
	spare := uintptr(s.spare)
	if taken {
		s.Call(unix.SYS_DUP3, uintptr(w.FD), spare, 0)
	}
	if number != w.FD {
		s.Call(unix.SYS_DUP3, uintptr(number), uintptr(w.FD), 0)
	}
	s.Add(add)
	if taken {
		s.Call(unix.SYS_DUP3, spare, uintptr(w.FD), kind.CloseOnExec(there.CloExec))
		s.Call(unix.SYS_CLOSE, spare)
	} else {
		s.Call(unix.SYS_CLOSE, uintptr(w.FD))
	}
	if !ok && number != w.FD {
		s.Call(unix.SYS_CLOSE, uintptr(number))
	}
}

func registration(set int, w image.Watch) func(*parasite.Batch) {
	return func(b *parasite.Batch) {
		abi := eventABI{events: w.Events, low: uint32(w.Data), high: uint32(w.Data >> 32)}
		b.Call(unix.SYS_EPOLL_CTL, uintptr(set), unix.EPOLL_CTL_ADD, uintptr(w.FD), parasite.Struct(b, &abi))
	}
}

// fetch gets the shell a file that another process of the tree has, above all numbers that are needed.
func (s *registrar) fetch(file image.Index) int {
	r, number := s.r, s.spare+1
	s.Flush()
	if s.Err == nil {
		s.Err = r.RaiseDescriptorLimit(number + 1)
	}
	if s.Err != nil {
		return number
	}
	got, err := kind.Give(r.Ctx, r.Shell, r.Files[file])
	if err != nil {
		s.Fail(err)
		return number
	}
	if int(got) != number {
		s.Call(unix.SYS_DUP3, got, uintptr(number), 0)
		s.Call(unix.SYS_CLOSE, got)
	}
	return number
}

// dumpBusyPoll reads how a set polls network devices (epoll(7), EPIOCGPARAMS; Linux 6.9).
func dumpBusyPoll(_ *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	err = kind.IoctlSet(fd, epollGetParameters, &f.BusyPoll)
	if lacksBusyPoll(err) {
		return nil
	}
	return err
}

func lacksBusyPoll(err error) bool {
	return errors.Is(err, unix.ENOTTY) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP)
}

func checkBusyPoll(c *kind.Check, f *image.File) {
	if f.BusyPoll == 0 {
		return
	}
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err == nil {
		err = kind.IoctlSet(fd, epollGetParameters, new(uint64))
		unix.Close(fd)
	}
	switch {
	case lacksBusyPoll(err):
		c.Unsupported("an epoll set", "busy polling (EPIOCSPARAMS)")
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot test busy polling on the destination: %v", err)
	}
}

// EPIOCSPARAMS and EPIOCGPARAMS (include/uapi/linux/eventpoll.h), of a struct of 8 bytes.
const (
	epollSetParameters = 0x40088a01
	epollGetParameters = 0x80088a02
)

// DumpEpolls reads the registrations of epoll sets, which needs all other descriptions to be known.
func DumpEpolls(d *kind.ProcessDump, open []kind.OpenFile) error {
	for i := range open {
		f := &d.Image.Files[open[i].Index]
		if f.Kind == image.FileEpoll && f.Epoll == nil {
			if err := DumpEpoll(d, open, &open[i], f); err != nil {
				return fmt.Errorf("%v: %w", &open[i], err)
			}
		}
	}
	return nil
}
