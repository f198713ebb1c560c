package kind

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// ListTable lists the descriptors of a stopped process, with what one BPF pass tells about them.
func (d *ProcessDump) ListTable() ([]OpenFile, error) {
	var files []kstate.File
	if d.First() == d.Proc.PID { // the iterator starts with the main thread
		files = d.files
	}
	if len(files) > 0 {
		open := make([]OpenFile, len(files))
		for i := range files {
			open[i].PID, open[i].FD, open[i].Facts = d.Proc.PID, files[i].FD, &files[i]
		}
		return open, nil
	}
	fds, err := d.Proc.FDs()
	open := make([]OpenFile, len(fds))
	for i, fd := range fds {
		open[i].PID, open[i].FD = d.Proc.PID, fd
	}
	return open, err
}

// MayHaveSockets reports whether a table from ListTable can contain a socket.
func MayHaveSockets(open []OpenFile) bool {
	return slices.ContainsFunc(open, func(o OpenFile) bool { return o.Facts == nil || o.Facts.Type == unix.S_IFSOCK })
}

// InspectTable is [OpenFile.Inspect] for all files of ListTable that are not known connections.
func (d *ProcessDump) InspectTable(open []OpenFile) error {
	if d.inspectInherited(open) {
		return nil
	}
	table, err := d.Proc.OpenTable()
	if err != nil {
		return err
	}
	tablesOf(d).pidfds = append(tablesOf(d).pidfds, table)
	held := &tablesOf(d).generation
	path := d.Proc.Path("fd/")
	at, err := unix.Open(path, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(at)
	for i := range open {
		open[i].dir, open[i].table = path, tableHandle{table, held, *held}
	}
	// All eventfds have one inode, and the BPF pass shows how pipes differ.
	event, pipe := inspectFirst(open, at, func(f *kstate.File) bool { return f.IsEvent }), inspectFirst(open, at, isPipe)
	earlier, links, directories := descriptionsOf(d).byAddress, *knownLinks(d), plainDirectories(d)
	err = InParallel(len(open), func(i int) error {
		switch o := &open[i]; {
		case d.Ctx.Err() != nil:
			return context.Cause(d.Ctx)
		case o.Socket != nil || o.inherit(earlier):
			return nil
		case !o.needsNoInfo():
			return o.Inspect()
		case o.Facts.IsEvent && event != nil:
			o.Link, o.Stat = event.Link, event.Stat
			o.useFacts()
			return nil
		case isPipe(o.Facts) && pipe != nil && o.Facts.UID == pipe.Facts.UID && o.Facts.GID == pipe.Facts.GID:
			o.Link, o.Stat = "pipe:["+strconv.FormatUint(o.Facts.Inode, 10)+"]", pipe.Stat
			o.Stat.Ino, o.Stat.Mode = o.Facts.Inode, o.Facts.Mode
			o.useFacts()
			return nil
		default:
			if o.useFacts(); o.inspectByName(links, directories) {
				return nil
			}
			return o.inspectAt(at)
		}
	})
	if err != nil || !d.Verify {
		return err
	}
	return d.verifyTable(open)
}

// inspectInherited is InspectTable for a process that has only descriptions which an earlier one has, too.
func (d *ProcessDump) inspectInherited(open []OpenFile) bool {
	for i := range open {
		if d.Verify || open[i].Socket == nil && !open[i].inherit(descriptionsOf(d).byAddress) {
			return false
		}
	}
	return true
}

// inherit fills in a description that another process has, as is usual after fork(2).
func (o *OpenFile) inherit(earlier map[uint64]*OpenFile) bool {
	if o.Facts == nil || !o.Facts.Plain || earlier[o.Facts.Address] == nil || earlier[o.Facts.Address].Socket != nil {
		return false
	}
	o.Link, o.Stat = earlier[o.Facts.Address].Link, earlier[o.Facts.Address].Stat
	o.useFacts()
	o.fsType = 0
	return true
}

func isPipe(f *kstate.File) bool { return f.FileSystem == unix.PIPEFS_MAGIC }

// inspectFirst returns an inspected copy of the first file that matches, or nil.
func inspectFirst(open []OpenFile, dir int, match func(*kstate.File) bool) *OpenFile {
	for i := range open {
		if open[i].Facts != nil && match(open[i].Facts) {
			if first := new(open[i]); first.inspectAt(dir) == nil {
				return first
			}
		}
	}
	return nil
}

// needsNoInfo reports whether the file is of a type whose fdinfo holds nothing beyond Facts. Any other type is read from /proc.
func (o *OpenFile) needsNoInfo() bool {
	f := o.Facts
	if f == nil || !f.Plain {
		return false
	}
	switch f.FileSystem {
	case unix.PIPEFS_MAGIC:
		return true
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.NFS_SUPER_MAGIC:
		return f.Type == unix.S_IFREG || f.Type == unix.S_IFDIR
	}
	return f.IsEvent
}

func (o *OpenFile) useFacts() {
	f := o.Facts
	o.Info = procfs.FDInfo{Position: f.Position, Flags: f.Flags, MountID: f.MountID, Inode: f.Inode}
	o.fsType = f.FileSystem
}

// inspectAt reads the link and the inode through an open /proc/PID/fd.
func (o *OpenFile) inspectAt(dir int) error {
	name := strconv.Itoa(o.FD)
	link := make([]byte, 256)
	n, err := unix.Readlinkat(dir, name, link)
	if n == len(link) {
		link = make([]byte, unix.PathMax)
		n, err = unix.Readlinkat(dir, name, link)
	}
	if err == nil {
		o.Link = string(link[:n])
		err = unix.Fstatat(dir, name, &o.Stat, 0)
	}
	if err != nil {
		return fmt.Errorf("%v, %s: %w", o, o.Link, err)
	}
	if o.HasType(unix.S_IFREG) && o.Stat.Nlink > 0 { // here it runs in parallel
		var there unix.Stat_t
		o.AtLink = unix.Stat(o.Link, &there) == nil && IDOf(&there) == IDOf(&o.Stat)
	}
	return nil
}

// tables holds the pidfds through which a dump duplicates descriptors.
type tables struct {
	pidfds     []int
	generation int // counts the calls of Close
}

var tablesOf = PerMigration(Zero[tables])

// A tableHandle is a pidfd that is valid until its tables are closed.
type tableHandle struct {
	pidfd      int
	current    *int
	generation int
}

func (h tableHandle) valid() bool { return h.current != nil && *h.current == h.generation }

// Close closes the pidfds.
func (t *tables) Close() error {
	closeAll(t.pidfds)
	t.pidfds = nil
	t.generation++
	return nil
}

// descriptionIndex finds open file descriptions by their kernel addresses.
type descriptionIndex struct {
	byAddress map[uint64]*OpenFile
	ordered   map[string]bool // links whose list in TreeDump.Open is in kcmp(2) order
}

var descriptionsOf = PerImage(func() *descriptionIndex {
	return &descriptionIndex{make(map[uint64]*OpenFile), make(map[string]bool)}
})

// ExpectFiles makes room for the descriptors of a process.
func (d *ProcessDump) ExpectFiles(n int) {
	d.Image.Files, d.Process.Descriptors = slices.Grow(d.Image.Files, n), slices.Grow(d.Process.Descriptors, n)
	if len(d.Open) == 0 {
		d.Open, descriptionsOf(d).byAddress = make(map[string][]*OpenFile, n), make(map[uint64]*OpenFile, n)
	}
}

// FindOpen finds the description that o refers to among those of the image. If there is none, add inserts o.
func (d *TreeDump) FindOpen(o *OpenFile) (known *OpenFile, add func(), err error) {
	index := descriptionsOf(d)
	if o.Facts != nil && !index.ordered[o.Link] {
		known = index.byAddress[o.Facts.Address]
		if known != nil && d.Verify {
			if order, err := CompareFiles(known.PID, o.PID, known.FD, o.FD); err != nil || order != 0 {
				return nil, nil, errors.Join(fmt.Errorf("%w: %v and %v are different files", ErrInexact, known, o), err)
			}
		}
		return known, func() {
			index.byAddress[o.Facts.Address], d.Open[o.Link] = o, append(d.Open[o.Link], o)
		}, nil
	}
	compare := func(a, b *OpenFile) int {
		order, failed := CompareFiles(a.PID, b.PID, a.FD, b.FD)
		if failed != nil {
			err = fmt.Errorf("comparing %v and %v: %w", b, a, failed)
		}
		return [...]int{0, -1, 1}[order]
	}
	if !index.ordered[o.Link] {
		index.ordered[o.Link] = true
		slices.SortFunc(d.Open[o.Link], compare)
	}
	at, same := slices.BinarySearchFunc(d.Open[o.Link], o, compare)
	if same {
		known = d.Open[o.Link][at]
	}
	return known, func() { d.Open[o.Link] = slices.Insert(d.Open[o.Link], at, o) }, err
}
