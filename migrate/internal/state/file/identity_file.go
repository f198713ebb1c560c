package file

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
)

// Identity describes a file so that another host can tell whether its own
// file of that path is the same, or has the same content.
func Identity(d *kind.TreeDump, link, path string, st *unix.Stat_t, written, mapped bool) (*image.Identity, error) {
	if !d.Frozen { // the process can reuse the descriptor, as a shell does for each redirection
		fd, err := kind.PinSame(link, new(*st))
		if err != nil {
			return nil, err
		}
		defer unix.Close(fd)
		link = kind.DescriptorPath(fd)
	}
	dir, err := directoryOf(d, link, path, st.Dev)
	if err != nil {
		return nil, err
	}
	id := &image.Identity{
		Parent: dir.inode, FSType: dir.fsType, FSID: dir.fsID,
		Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Bytes: st.Size, Held: heldBy(st), MTime: st.Mtim.Nano(),
		Written: written, Mapped: mapped,
	}
	if written && mapped {
		id.MTime = MappedTime(d, st)
	}
	if networkFileSystems[dir.fsType] { // sameFile compares no other handles
		if handle, _, err := unix.NameToHandleAt(unix.AT_FDCWD, link, unix.AT_SYMLINK_FOLLOW); err == nil {
			id.Handle = handle.Bytes()
		}
	}
	// Content decides only for files that are read, between hosts that do not see
	// the same file. To read it takes time: what has been read by now has to do.
	if written && (d.Inspect || carriesAll(d) || !fhs.IsLocal(dir.fsType)) {
		id.ByNumber = isSQLite(link, st)
	}
	if d.Inspect {
		id.ACL = accessListOf(link)
	}
	if !written && st.Mode&unix.S_IFMT == unix.S_IFREG {
		if mapped && !d.Checkpoint {
			id.Digest = d.Digests.BuildID(link, st)
		}
		if len(id.Digest) == 0 {
			id.Digest = d.Digests.Cached(st)
		}
	}
	return id, nil
}

// A directory is what the identities of its files on one device have in common.
type directory struct {
	inode, fsID uint64
	fsType      int64
}

type directoryKey struct {
	path   string
	device uint64
}

// directoriesOf holds those of the stopped tree's files.
var directoriesOf = kind.PerImage(kind.Zero[sync.Map])

func directoryOf(d *kind.TreeDump, link, path string, device uint64) (directory, error) {
	key := directoryKey{filepath.Dir(path), device}
	if d.Frozen {
		if known, ok := directoriesOf(d).Load(key); ok {
			return known.(directory), nil
		}
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(link, &fs); err != nil {
		return directory{}, fmt.Errorf("reading the file system of %s: %w", link, err)
	}
	dir := directory{inode: parentOf(path, device), fsType: fs.Type, fsID: uint64(uint32(fs.Fsid.Val[0])) | uint64(uint32(fs.Fsid.Val[1]))<<32}
	if d.Frozen {
		directoriesOf(d).Store(key, dir)
	}
	return dir, nil
}

// isSQLite reports an SQLite database, which SQLite identifies by device and inode number.
func isSQLite(link string, st *unix.Stat_t) bool {
	const magic = "SQLite format 3\x00" // https://www.sqlite.org/fileformat.html
	if st.Size < int64(len(magic)) {
		return false
	}
	file, err := kind.OpenAsOwner(link, unix.O_RDONLY|unix.O_NONBLOCK, new(*st))
	if err != nil {
		return false
	}
	defer file.Close()
	var head [len(magic)]byte
	_, err = file.ReadAt(head[:], 0)
	return err == nil && string(head[:]) == magic
}

// AddDigests sums up the files of an inventory that were not yet. It reads them,
// and is not to be called for large ones while the process stands still. What is another file by
// now is passed over.
func AddDigests(ctx context.Context, d *kind.TreeDump, files []image.File) error {
	return addDigests(ctx, d, files, kind.MaxDigested)
}

// addDigests does that for files up to a size.
func addDigests(ctx context.Context, d *kind.TreeDump, files []image.File, most int64) error {
	return kind.InParallel(len(files), func(i int) error {
		f := &files[i]
		if f.Carried || copiedWhole(d, f.Path) || f.Identity == nil || f.Identity.Written || f.Identity.Mode&unix.S_IFMT != unix.S_IFREG || len(f.Identity.Digest) > 0 {
			return nil
		}
		if f.Identity.Bytes > most {
			return nil
		}
		var st unix.Stat_t
		if kind.StatAs(d.PIDs, f.Path, &st) != nil || st.Dev != f.Identity.Device || st.Ino != f.Identity.Inode {
			return nil
		}
		sum, err := digestOf(ctx, d, f.Path, &st)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("reading %s: %w", f.Path, err)
		}
		f.Identity.Digest = sum
		return nil
	})
}

// SumUp reads the files that a running process has open for reading and that were
// not met before, so that they are known when it stands still.
func SumUp(ctx context.Context, d *kind.TreeDump, p procfs.Process) error {
	links, err := p.FDLinks()
	if err != nil {
		return err
	}
	for _, l := range links {
		if !strings.HasPrefix(l.Target, "/") || CarryOf(d).summedUp[l.Target] || copiedWhole(d, l.Target) {
			continue
		}
		CarryOf(d).summedUp[l.Target] = true
		info, err := p.FDInfo(l.FD)
		if err != nil || info.Flags&unix.O_ACCMODE != unix.O_RDONLY && info.Flags&unix.O_PATH == 0 {
			continue
		}
		var st unix.Stat_t
		if unix.Stat(l.Path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		if fs := new(unix.Statfs_t); unix.Statfs(l.Path, fs) != nil || kind.IsKernelFile(fs.Type) {
			continue // opening or reading a file in /proc or /sys can have side effects
		}
		// One that cannot be read is not known; whether it has to be is not said yet.
		if _, err := digestOf(ctx, d, l.Path, &st); err != nil && ctx.Err() != nil {
			return err
		}
	}
	return nil
}

// parentOf is the inode of the directory that a path is in, or 0 if that is on
// another device than the file itself.
func parentOf(path string, device uint64) uint64 {
	var st unix.Stat_t
	if unix.Stat(filepath.Dir(path), &st) != nil || st.Dev != device {
		return 0
	}
	return st.Ino
}

// changedSince reports whether a file that is not here, or another one here, is so
// at the source too, since it was looked at there: both hosts see the directory that
// it was in. Programs make, replace and remove files all the time. Should the process
// still have it open when it is frozen, it moves as a file without a name.
func changedSince(c *kind.Check, f *image.File) bool {
	if c.Frozen {
		return false
	}
	id := f.Identity
	var st unix.Stat_t
	var fs unix.Statfs_t
	dir := filepath.Dir(f.Path)
	if unix.Stat(dir, &st) != nil || unix.Statfs(dir, &fs) != nil {
		return false
	}
	if c.Storage.Proofs.Proved(sharedfs.Devices{Source: id.Device, Destination: st.Dev}) {
		return true
	}
	if st.Ino != id.Parent {
		return false
	}
	if c.Source.BootID == c.Host.BootID {
		return st.Dev == id.Device
	}
	return networkFileSystems[id.FSType] && fs.Type == id.FSType
}

// MaxFrozenDigested is the size of the largest file that is read during the freeze.
const MaxFrozenDigested = 8 << 20

// networkFileSystems are those whose files several hosts see, by the magic
// numbers of statfs(2).
var networkFileSystems = map[int64]bool{
	0x6969: true, 0xff534d42: true, 0xfe534d42: true, 0x517b: true, // NFS, CIFS, SMB2, SMB
	0x00c36400: true, 0x0bd00bd0: true, 0x01021997: true, 0x5346414f: true, // Ceph, Lustre, 9P, AFS
	0x01161970: true, 0x7461636f: true, // GFS2, OCFS2
}

// sameFile reports whether two identities are of one file that both hosts see:
// by a network file system, or because the hosts share a kernel.
func sameFile(source, here *image.Host, theirs, own *image.Identity) bool {
	if source.BootID == here.BootID {
		return theirs.Device == own.Device && theirs.Inode == own.Inode
	}
	return networkFileSystems[theirs.FSType] && theirs.FSType == own.FSType && theirs.Inode == own.Inode &&
		len(theirs.Handle) > 0 && string(theirs.Handle) == string(own.Handle)
}

// MappedTime is when a file was changed that the tree writes to by a mapping; 0: that cannot be told. Memory of a file is
// written to without a new time, until the kernel has written it to the disk.
func MappedTime(d *kind.TreeDump, st *unix.Stat_t) int64 {
	if d.Checkpoint && d.GoesOn {
		return 0
	}
	return st.Mtim.Nano()
}

// Reachable reports whether path leads to the file that st describes.
func Reachable(d *kind.TreeDump, path string, st *unix.Stat_t) bool {
	var there unix.Stat_t
	return kind.StatAs(d.PIDs, path, &there) == nil && kind.IDOf(&there) == kind.IDOf(st)
}
