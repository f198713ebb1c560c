package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A Looked is a socket whose queue is looked at: meanwhile some of its options are not what
// they were. It is plain data, to be kept for who takes over from an agent that died.
type Looked struct {
	kind.Place
	Options []image.Option `json:"options"`
}

// ToLookAt lists those of an image that DumpQueues will look at, each wherever it is found.
func ToLookAt(m *image.Image) []Looked {
	var all []Looked
	kind.EachPlace(m, func(_ image.Index, h kind.HeldFile) {
		l, f := Looked{Place: h.Place}, h.File
		switch {
		case f.UDP != nil:
			for _, o := range f.UDP.Options {
				if udp.Changes(&o) {
					l.Options = append(l.Options, image.Option{Level: o.Level, Name: o.Name, Value: o.Value})
				}
			}
		case afunix.HasQueue(m, f):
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

// DumpQueues reads what has come for the unix sockets of the image and was not read yet, and what
// is on its way there. Their processes do not run any more. It stays there. It calls keep before it
// looks at sockets that were not known to be looked at before: they are on their way, or the other ends are.
func DumpQueues(ctx context.Context, d *kind.TreeDump, keep func() error) error {
	m := d.Image
	p := &m.Processes[0] // which of them has a socket makes no difference
	pd := &kind.ProcessDump{TreeDump: d, Ctx: ctx, Proc: procfs.Process{PID: p.PID}, Process: p}
	read := make(map[image.Index]bool)
	var seen []kind.PeekedMessage
	defer func() { kind.ClosePassed(seen) }()
	for {
		all := kind.HeldFiles(m, func(f *image.File) bool { return afunix.HasQueue(m, f) && !read[f.Socket] })
		if len(all) == 0 {
			break
		}
		if len(read) > 0 {
			if err := keep(); err != nil {
				return err
			}
		}
		queues, err := afunix.ReadQueues(m, all)
		seen = append(seen, slices.Concat(queues...)...)
		if err != nil {
			return err
		}
		for i, f := range all {
			read[f.Socket] = true
			for _, a := range queues[i] {
				if err := notePassed(pd, &a, &f.Place); err != nil {
					return err
				}
				m.Sockets[f.Socket].Queue = append(m.Sockets[f.Socket].Queue, a.Message)
			}
		}
		if err := afunix.ConnectPassedSockets(d); err != nil {
			return err
		}
	}
	afunix.BlockLoose(d)
	stdio.BlockPipes(d)
	stdio.CheckTerminals(d)
	m.Objects = slices.Clone(file.ObjectsOf(d).Objects) // one may be on its way alone
	return anon.RecheckTimers(d)
}

// notePassed finds the places in the image of what is on its way with a message.
func notePassed(d *kind.ProcessDump, a *kind.PeekedMessage, in *kind.Place) error {
	for _, fd := range a.FDs {
		o := &kind.OpenFile{PID: os.Getpid(), FD: fd, In: in}
		if err := o.Inspect(); err != nil {
			return err
		}
		known := len(d.Image.Files)
		if err := noteFile(d, o); err != nil {
			return err
		}
		f := &d.Image.Files[o.Index]
		if f.Kind == image.FileEpoll && f.Epoll == nil {
			if err := anon.DumpEpoll(d, nil, o, f); err != nil {
				return fmt.Errorf("%v: %w", o, err)
			}
		}
		toBeFound := f.TCP != nil || f.UDP != nil || f.Kind == image.FileSocket || len(f.Locks) > 0
		if toBeFound && o.Index >= known && (len(a.Data) == 0 || in.Passed != 0) { // Place has none for it
			d.BlockAlone(o)
		}
		// What is on its way alone has not been seen while the process ran.
		if o.Stat.Size <= file.MaxFrozenDigested {
			if err := file.AddDigests(d.Ctx, d.TreeDump, d.Image.Files[o.Index:o.Index+1]); err != nil {
				return err
			}
		}
		a.Passed = append(a.Passed, o.Index)
	}
	return d.RunAfter()
}

// Unlook gives sockets their options back that DumpQueues may have changed, before their
// processes run. It may be repeated. What is lost is returned.
func Unlook(all []Looked) (lost []error) {
	for _, l := range all {
		own, err := l.Duplicate()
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
