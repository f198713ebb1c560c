package resource

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A Looked is a socket whose queue is looked at: meanwhile some of its options are not what
// they were. It is plain data, to be kept for who takes over from an agent that died.
type Looked struct {
	Place
	Options []image.Option `json:"options"`
}

// ToLookAt lists those of an image that DumpQueues will look at, each wherever it is found.
func ToLookAt(m *image.Image) []Looked {
	var all []Looked
	eachPlace(m, func(_ image.Index, h heldFile) {
		l, f := Looked{Place: h.Place}, h.File
		switch {
		case f.UDP != nil:
			for _, o := range f.UDP.Options {
				if udp.Changes(&o) {
					l.Options = append(l.Options, image.Option{Level: o.Level, Name: o.Name, Value: o.Value})
				}
			}
		case hasQueue(m, f):
			for _, o := range m.Sockets[f.Socket].Options {
				if o.Name == unix.SO_PEEK_OFF {
					l.Options = append(l.Options, o)
				}
			}
		default:
			return
		}
		all = append(all, l)
	})
	return all
}

// hasQueue reports a unix socket to which something can have come that its program reads.
func hasQueue(m *image.Image, f *image.File) bool {
	if f.Kind != image.FileSocket {
		return false
	}
	s := &m.Sockets[f.Socket]
	return s.Type == unix.SOCK_DGRAM || s.Peer != image.None || s.Ended
}

// DumpQueues reads what has come for the unix sockets of the image and was not read yet, and what
// is on its way there. Their processes do not run any more. It stays there. It calls keep before it
// looks at sockets that were not known to be looked at before: they are on their way, or the other ends are.
func (d *TreeDump) DumpQueues(ctx context.Context, keep func() error) error {
	m := d.image
	p := &m.Processes[0] // which of them has a socket makes no difference
	pd := &ProcessDump{TreeDump: d, Ctx: ctx, Proc: procfs.Process{PID: p.PID}, Process: p}
	read := make(map[image.Index]bool)
	var seen []arrived
	defer func() { closePassed(seen) }()
	for {
		all := heldFiles(m, func(f *image.File) bool { return hasQueue(m, f) && !read[f.Socket] })
		if len(all) == 0 {
			break
		}
		if len(read) > 0 {
			if err := keep(); err != nil {
				return err
			}
		}
		queues, err := readQueues(m, all)
		seen = append(seen, slices.Concat(queues...)...)
		if err != nil {
			return err
		}
		for i, f := range all {
			read[f.Socket] = true
			for _, a := range queues[i] {
				if err := pd.notePassed(&a, &f.Place); err != nil {
					return err
				}
				m.Sockets[f.Socket].Queue = append(m.Sockets[f.Socket].Queue, a.Message)
			}
		}
		if err := d.connectPassedSockets(); err != nil {
			return err
		}
	}
	d.blockLoose()
	d.blockPipes()
	d.checkTerminals()
	m.Objects = slices.Clone(d.objects) // one may be on its way alone
	return d.lookAtDisarmed()
}

func readQueues(m *image.Image, all []heldFile) ([][]arrived, error) {
	queues := make([][]arrived, len(all))
	err := inParallel(len(all), func(i int) error {
		f := all[i]
		own, err := f.borrow()
		if err != nil {
			return err
		}
		defer unix.Close(own)
		s := &m.Sockets[f.Socket]
		if queues[i], err = socketQueue(own, s.Type, s.Ended || s.Shutdown&shutReceive != 0); err != nil {
			return fmt.Errorf("reading the queue of %v: %w", f.Place, err)
		}
		return nil
	})
	return queues, err
}

// DumpDatagrams reads what has come for the UDP sockets of the image and was not read yet, also for
// those that are on their way themselves. It stays there.
func (d *TreeDump) DumpDatagrams() error {
	all := heldFiles(d.image, func(f *image.File) bool { return f.UDP != nil })
	return inParallel(len(all), func(i int) error {
		f := all[i]
		own, err := f.borrow()
		if err != nil {
			return err
		}
		defer unix.Close(own)
		if f.UDP.Queue, err = udp.Queue(own); err != nil {
			return fmt.Errorf("reading the queue of %v: %w", f.Place, err)
		}
		return nil
	})
}

// notePassed finds the places in the image of what is on its way with a message.
func (d *ProcessDump) notePassed(a *arrived, in *Place) error {
	for _, fd := range a.passed {
		o := &openFile{pid: os.Getpid(), fd: fd, in: in}
		if err := o.look(); err != nil {
			return err
		}
		known := len(d.image.Files)
		if err := d.noteFile(o); err != nil {
			return err
		}
		f := &d.image.Files[o.index]
		if f.Kind == image.FileEpoll && f.Epoll == nil {
			if err := dumpEpoll(d, nil, o, f); err != nil {
				return fmt.Errorf("%v: %w", o, err)
			}
		}
		toBeFound := f.TCP != nil || f.UDP != nil || f.Kind == image.FileSocket || len(f.Locks) > 0
		if toBeFound && o.index >= known && (len(a.Data) == 0 || in.Passed != 0) { // Place has none for it
			d.blockAlone(o)
		}
		// What is on its way alone has not been seen while the process ran.
		if o.st.Size <= maxFrozenDigested {
			if err := d.AddDigests(d.Ctx, d.image.Files[o.index:o.index+1]); err != nil {
				return err
			}
		}
		a.Passed = append(a.Passed, o.index)
	}
	defer func() { d.after = nil }()
	return d.runAfter()
}

// connectPassedSockets connects unix sockets that were found on their way with their other ends.
func (d *TreeDump) connectPassedSockets() error {
	d.unixEnds, d.loose = append(d.unixEnds, d.loose...), nil
	return d.runLast()
}

// blockLoose reports connections whose other ends were not found.
func (d *TreeDump) blockLoose() {
	for _, e := range d.loose {
		d.Block(migrate.CodeOutsideEnd, "close the connection before the migration", "%v (%s) is connected to a socket of another process", e.file, e.file.link)
	}
}

// Unlook gives sockets their options back that DumpQueues may have changed, before their
// processes run. It may be repeated. What is lost is returned.
func Unlook(all []Looked) (lost []error) {
	for _, l := range all {
		own, err := l.borrow()
		if errors.Is(err, unix.ESRCH) {
			continue // the process was killed
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("%v: %w", l, err))
			continue
		}
		for _, o := range l.Options {
			if err := unix.SetsockoptString(own, o.Level, o.Name, string(o.Value)); err != nil {
				lost = append(lost, fmt.Errorf("%v: option %d: %w", l, o.Name, err))
			}
		}
		unix.Close(own)
	}
	return lost
}
