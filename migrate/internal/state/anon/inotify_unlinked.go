package anon

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/inotify"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A watch on an unlinked file lasts while a process holds that file. If a process of the tree does, the watch is added
// through that process's link in /proc. This waits for the commit, so that the program does not see the agent close the file.

// noteUnlinked adds such a watch to an instance once all processes have been read.
func noteUnlinked(d *kind.TreeDump, o *kind.OpenFile, in *image.Inotify, w image.InotifyWatch, watched watchedFile) {
	d.AtLast(func() error {
		if slices.ContainsFunc(in.Events, func(e image.InotifyEvent) bool { return e.Watch == w.Number && e.Mask == unix.IN_IGNORED }) {
			return nil
		}
		var err error
		if w.Holder, err = findHolder(d, watched); err != nil {
			return err
		}
		if w.Holder == nil {
			d.Block(migrate.CodeDescriptor, "make the program remove the watch, or close the file in the process that holds it",
				"%v (inotify) has watch %d on a file that no longer has a path (inode %d), and that no process in the tree holds", o, w.Number, watched.inode)
			return nil
		}
		in.Watches = append(in.Watches, w)
		slices.SortFunc(in.Watches, func(a, b image.InotifyWatch) int { return a.Number - b.Number })
		return nil
	})
}

// findHolder returns nil if the tree does not hold the file.
func findHolder(d *kind.TreeDump, watched watchedFile) (*image.FileHolder, error) {
	is := func(device, inode uint64) bool { return device == watched.device && inode == watched.inode }
	files := make(map[image.Index]bool)
	for _, all := range d.Open {
		for _, o := range all {
			if o.Stat.Ino == watched.inode && (o.Stat.Dev == watched.device || mountedFrom(o, watched.device)) {
				files[o.Index] = true
			}
		}
	}
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		if at := slices.IndexFunc(p.Descriptors, func(fd image.Descriptor) bool { return files[fd.File] }); at >= 0 {
			return &image.FileHolder{Process: i, FD: p.Descriptors[at].FD}, nil
		}
		if cwd := p.CwdRemoved; cwd != nil && is(cwd.Device, cwd.Inode) {
			return &image.FileHolder{Process: i, Cwd: true}, nil
		}
		vmas, err := procfs.Process{PID: p.PID}.Maps()
		if err != nil {
			return nil, err
		}
		if at := slices.IndexFunc(vmas, func(v procfs.VMA) bool { return is(unix.Mkdev(v.Major, v.Minor), v.Inode) }); at >= 0 {
			return &image.FileHolder{Process: i, Address: vmas[at].Start}, nil
		}
	}
	return nil, nil
}

// mountedFrom compares the device of a file's mount, which is the one that a watch shows. On btrfs and overlayfs, stat(2)
// reports another.
func mountedFrom(o *kind.OpenFile, device uint64) bool {
	mounts, _ := procfs.Process{PID: o.PID}.Mounts() // then no mount matches
	return slices.ContainsFunc(mounts, func(m *procfs.Mount) bool { return m.ID == o.Info.MountID && procfs.MountDevice(m) == device })
}

// An UnlinkedWatch is a watch with the process that holds its file.
type UnlinkedWatch struct {
	PID   int
	Watch image.InotifyWatch
}

func unlinkedWatches(m *image.Image, in *image.Inotify) (all []UnlinkedWatch) {
	for _, w := range in.Watches {
		if w.Holder != nil {
			all = append(all, UnlinkedWatch{m.Processes[w.Holder.Process].PID, w})
		}
	}
	return all
}

// add adds the watch to the instance fd. It may be repeated.
func (u *UnlinkedWatch) add(fd int) error {
	link, err := u.link()
	if err == nil {
		w := u.Watch
		w.Path = procfs.Process{PID: u.PID}.Path(link)
		err = inotify.WatchTarget(fd, w)
	}
	if err != nil {
		return fmt.Errorf("inotify watch %d on an unlinked file: %w", u.Watch.Number, err)
	}
	return nil
}

// link returns the name of the file below /proc/PID.
func (u *UnlinkedWatch) link() (string, error) {
	h := u.Watch.Holder
	switch {
	case h.Cwd:
		return "cwd", nil
	case h.Address == 0:
		return fmt.Sprint("fd/", h.FD), nil
	}
	vmas, err := procfs.Process{PID: u.PID}.Maps()
	for _, v := range vmas {
		if v.Start <= h.Address && h.Address < v.End {
			return fmt.Sprintf("map_files/%x-%x", v.Start, v.End), nil
		}
	}
	return "", errors.Join(err, fmt.Errorf("nothing is mapped at %#x", h.Address))
}
