package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
)

// A fileEntry is a row of fileTable.
type fileEntry struct {
	name  image.FileKind
	match kind.Match
	steps kind.File
}

// fileKinds indexes fileTable.
var fileKinds = func() map[image.FileKind]kind.File {
	index := make(map[image.FileKind]kind.File)
	for _, e := range fileTable {
		index[e.name] = e.steps
	}
	return index
}()

// classify returns the first kind that matches a description, or false if it cannot migrate.
func classify(o *kind.OpenFile) (image.FileKind, bool) {
	for _, e := range fileTable {
		if e.match != nil && e.match(o) {
			return e.name, true
		}
	}
	return "", false
}

// descriptors: the table of descriptors, and all that it refers to.
var descriptors = kind.Process{
	Name:        "descriptors",
	DumpsInTurn: true,
	PartOf:      image.SharesFiles,
	Dump:        dumpDescriptors,
	Restore:     restoreDescriptors,
}

func dumpDescriptors(d *kind.ProcessDump) error {
	open, err := d.ListTable()
	if err != nil {
		return err
	}
	if kind.MayHaveSockets(open) {
		if err := netsock.InspectBatch(d, open); err != nil {
			return err
		}
	}
	if err := d.InspectTable(open); err != nil {
		return err
	}
	d.ExpectFiles(len(open))
	for i := range open {
		if d.Ctx.Err() != nil {
			return context.Cause(d.Ctx)
		}
		o := &open[i]
		if err := noteFile(d, o); err != nil {
			return err
		}
		d.Process.Descriptors = append(d.Process.Descriptors, image.Descriptor{
			FD: o.FD, File: o.Index, CloExec: o.Info.Flags&unix.O_CLOEXEC != 0,
		})
		if d.Process.Descriptors[i].CloExec && unix.Major(o.Stat.Rdev) == stdio.SlaveMajor {
			if err := stdio.ClosesOnExec(d, o, i); err != nil {
				return err
			}
		}
	}
	d.AtLast(func() error { return anon.DumpEpolls(d, open) })
	return stdio.ReadPipes(d)
}

// noteFile finds a description's place in the image, a new one if it was not met before.
func noteFile(d *kind.ProcessDump, o *kind.OpenFile) (err error) {
	known, add, err := d.FindOpen(o)
	if err != nil {
		return err
	}
	if known != nil {
		o.Index = known.Index
		if known.PID != o.PID { // whose record locks are others
			file.DumpRecordLocks(d, o)
		}
		return nil
	}
	if o.Index, err = dumpFile(d, o); err != nil {
		return fmt.Errorf("%v, %s: %w", o, o.Link, err)
	}
	file.DumpRecordLocks(d, o)
	add()
	return nil
}

// dumpFile adds a description to the image. One that cannot move is reported.
func dumpFile(d *kind.ProcessDump, o *kind.OpenFile) (image.Index, error) {
	index := len(d.Image.Files)
	d.Image.Files = slices.Grow(d.Image.Files, 1)
	grown := d.Image.Files[:index+1] // filling it in place saves an allocation
	f := &grown[index]
	*f = image.File{
		Flags: o.Info.Flags &^ unix.O_CLOEXEC, Position: max(o.Info.Position, 0),
		Object: image.None, Pipe: image.None, Socket: image.None,
	}
	kind, known := classify(o)
	switch {
	case o.Socket != nil:
		f.Kind, f.TCP, f.Early = image.FileTCP, o.Socket, o.Early
		d.Sharing.Check(d.Findings, o, f)
	case stdio.MeetInherited(d, o, f):
	case !known:
		d.PassOver(o, f)
	default:
		f.Kind = kind
		if err := file.DumpOwner(d, o, f); err != nil {
			return 0, err
		}
		if err := fileKinds[kind].Dump(d, o, f); err != nil {
			return 0, err
		}
		file.DumpFileLocks(d, o, f)
		if !stdio.MeetLog(d, o, f) {
			d.Sharing.Check(d.Findings, o, f)
		}
	}
	if f.Kind == "" {
		f.Kind = kind
	}
	d.Image.Files = grown
	return index, nil
}

// openFiles opens everything that the tree has in this process.
func openFiles(r *kind.TreeRestore) error {
	if err := file.OpenPlainFiles(r); err != nil {
		return err
	}
	if err := netsock.RestoreTCP(r); err != nil { // adopted sockets are not opened below
		return fmt.Errorf("opening %s sockets: %w", image.FileTCP, err)
	}
	for i := range r.Image.Processes {
		for _, d := range r.Image.Processes[i].Descriptors {
			if err := openFile(r, d.File); err != nil {
				return err
			}
		}
	}
	return nil
}

// restoreDescriptors hands the shell its descriptors over.
func restoreDescriptors(r *kind.ProcessRestore) error {
	if err := r.HandOver(); err != nil {
		return fmt.Errorf("passing descriptors to the skeleton process: %w", err)
	}
	return nil
}

// OpenFile makes an open file description in this process, once.
func openFile(r *kind.TreeRestore, index image.Index) error {
	if _, ok := r.Files[index]; ok {
		return nil
	}
	if err := r.Context().Err(); err != nil {
		return err
	}
	f := &r.Image.Files[index]
	fd, err := fileKinds[f.Kind].Open(r, f)
	if err != nil {
		return fmt.Errorf("opening %s %s: %w", f.Kind, f.Path, err)
	}
	r.Files[index] = fd
	if f.Owner != nil {
		if err := file.SetFileOwner(fd, f.Owner); err != nil {
			return fmt.Errorf("setting the owner of %s %s: %w", f.Kind, f.Path, err)
		}
	}
	return errors.Join(file.SetFileLocks(fd, f, false)...)
}
