package kind

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Place is where a process has an open file: at a descriptor, or on its way in a unix socket
// (SCM_RIGHTS). It holds as long as the process stands still, and is the same at the destination.
type Place struct {
	PID int `json:"pid"`
	FD  int `json:"fd"`
	// Passed: FD is that unix socket, and this the number, from 1 on, of the file among those that are on
	// their way there with any data: the kernel shows an empty message once.
	Passed int `json:"passed,omitempty"`
}

func (p Place) String() string {
	if p.Passed != 0 {
		return fmt.Sprintf("in-flight descriptor number %d on descriptor %d of process %d", p.Passed, p.FD, p.PID)
	}
	return fmt.Sprintf("descriptor %d of process %d", p.FD, p.PID)
}

func (p Place) Subject() string { return p.String() }

// Duplicate gets this process a descriptor of what is there.
func (p Place) Duplicate() (int, error) {
	l := NewDuplicator()
	defer l.Close()
	if err := l.Add(p.PID); err != nil {
		return 0, err
	}
	return l.Duplicate(p)
}

// A Duplicator has processes open from which many descriptors are to be borrowed (pidfd_getfd(2)).
type Duplicator struct {
	Open   map[int]int     // their pidfds
	passed map[Place][]int // what is on its way in unix sockets that were looked at: descriptors of ours
}

func NewDuplicator() *Duplicator { return &Duplicator{make(map[int]int), make(map[Place][]int)} }

// Add opens a process, unless it is open.
func (l *Duplicator) Add(pid int) error {
	if _, ok := l.Open[pid]; ok {
		return nil
	}
	fd, err := procfs.Process{PID: pid}.OpenTable()
	if err != nil {
		return err
	}
	l.Open[pid] = fd
	return nil
}

// Duplicate may be called from any goroutine. Of a process that is not open there are none (ESRCH).
func (l *Duplicator) Duplicate(p Place) (own int, err error) {
	if process, ok := l.Open[p.PID]; !ok {
		err = unix.ESRCH
	} else if p.Passed == 0 {
		own, err = unix.PidfdGetfd(process, p.FD, 0)
	} else {
		own, err = l.borrowPassed(p)
	}
	if err != nil {
		return 0, fmt.Errorf("duplicating %v: %w", p, err)
	}
	return own, nil
}

// MustFind fails unless a socket of ours is at a place.
func (l *Duplicator) MustFind(p Place, socket int) error {
	if err := l.Add(p.PID); err != nil {
		return err
	}
	there, err := l.Duplicate(p)
	if err != nil {
		return err
	}
	defer unix.Close(there)
	var want, is unix.Stat_t
	if err = errors.Join(unix.Fstat(socket, &want), unix.Fstat(there, &is)); err == nil && IDOf(&want) != IDOf(&is) {
		err = fmt.Errorf("%v refers to a different file", p)
	}
	return err
}

// looking is held by who looks at what is on its way: two looks at one queue would be in each
// other's way.
var looking sync.Mutex

func (l *Duplicator) borrowPassed(p Place) (int, error) {
	looking.Lock()
	defer looking.Unlock()
	in := Place{PID: p.PID, FD: p.FD}
	all, known := l.passed[in]
	if !known {
		socket, err := l.Duplicate(in)
		if err != nil {
			return 0, err
		}
		all, err = passedIn(socket)
		if err := errors.Join(err, unix.Close(socket)); err != nil {
			closeAll(all)
			return 0, err
		}
		l.passed[in] = all
	}
	if p.Passed > len(all) {
		return 0, errors.New("the descriptor is no longer in flight")
	}
	return unix.FcntlInt(uintptr(all[p.Passed-1]), unix.F_DUPFD_CLOEXEC, 0)
}

// passedIn gets descriptors of what is on its way in a unix socket with any data.
func passedIn(socket int) (all []int, err error) {
	typ, err := unix.GetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_TYPE)
	if err != nil {
		return nil, err
	}
	queue, err := SocketQueue(socket, typ, true)
	for _, a := range queue {
		if len(a.Data) > 0 {
			all = append(all, a.FDs...)
		} else {
			closeAll(a.FDs)
		}
	}
	return all, err
}

func (l *Duplicator) Close() {
	for _, fd := range l.Open {
		unix.Close(fd)
	}
	for _, all := range l.passed {
		closeAll(all)
	}
}

// A HeldFile is an open file, with a place where it is found.
type HeldFile struct {
	Place
	*image.File
}

// HeldFiles lists some of those of an image.
func HeldFiles(m *image.Image, which func(*image.File) bool) (all []HeldFile) {
	EachFile(m, func(h HeldFile) {
		if which(h.File) {
			all = append(all, h)
		}
	})
	return all
}

// EachFile calls f for each open file: those that a process has, then those that are on their way
// alone, as far as that is known.
func EachFile(m *image.Image, f func(HeldFile)) {
	seen := make([]bool, len(m.Files))
	EachPlace(m, func(index image.Index, h HeldFile) {
		if !seen[index] {
			seen[index] = true
			f(h)
		}
	})
}

// EachPlace does that for each place where an open file is found: some of the processes that have it may be killed.
func EachPlace(m *image.Image, f func(image.Index, HeldFile)) {
	sockets := make([][]Place, len(m.Sockets))
	visit := func(at Place, index image.Index) {
		file := &m.Files[index]
		if file.Kind == image.FileSocket {
			sockets[file.Socket] = append(sockets[file.Socket], at)
		}
		f(index, HeldFile{at, file})
	}
	for i := range m.Processes {
		p := &m.Processes[i]
		for _, d := range p.Descriptors {
			visit(Place{PID: p.PID, FD: d.FD}, d.File)
		}
	}
	for i, places := range sockets {
		for _, at := range places {
			if at.Passed != 0 {
				continue // what is on its way in one of those does not need to be found
			}
			for _, q := range m.Sockets[i].Queue {
				if len(q.Data) == 0 {
					continue
				}
				for _, file := range q.Passed {
					at.Passed++
					visit(at, file)
				}
			}
		}
	}
}

// HasPassed reports an image of which something is on its way in unix sockets.
func HasPassed(m *image.Image) bool {
	return slices.ContainsFunc(m.Sockets, func(s image.Socket) bool {
		return slices.ContainsFunc(s.Queue, func(q image.Message) bool { return len(q.Passed) > 0 })
	})
}
