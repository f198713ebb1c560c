package replace

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A manifest has two 64-bit little-endian words for each entry: the hash of its
// path, and a signature. If the signature has the bit byContent, it covers the
// content; otherwise only the size and the modification time.
const (
	entryBytes = 16
	byContent  = 1

	// Preflight reads only so much.
	maxDigestedFile  = 8 << 20
	maxDigestedBytes = 64 << 20
)

func hashString(s string) uint64 {
	sum := sha256.Sum256([]byte(s))
	return binary.LittleEndian.Uint64(sum[:])
}

// signature is zero if the entry is unreadable.
func signature(e *fsmeta.Entry, content bool) uint64 {
	switch {
	case e.Type() == unix.S_IFLNK:
		target, _ := fsmeta.Readlink(e.Dir, e.Name)
		return hashString("link "+target) | byContent
	case e.Type() != unix.S_IFREG:
		return uint64(e.Type()) | byContent
	case !content:
		return hashString(fmt.Sprint(e.Size, e.MTime)) &^ byContent
	}
	fd, err := fsmeta.OpenRegular(e.Dir, e.Name)
	if err != nil {
		return 0
	}
	file := os.NewFile(uintptr(fd), e.Path)
	defer file.Close()
	hash := sha256.New()
	if _, err := io.CopyN(hash, file, int64(min(e.Size, maxDigestedFile+1))); err != nil {
		return 0
	}
	return binary.LittleEndian.Uint64(hash.Sum(nil)) | byContent
}

// A Description is the source's view of its carried directories.
type Description struct {
	Trees []image.Tree
	// The paths of entries that cannot be carried as they are:
	Mounts    []string
	Devices   []string
	Protected []string // immutable or append-only
	Linked    []string // with hard links outside the directories

	contents contents
}

// Uses lists the references of other processes to the directories.
func (d *Description) Uses() ([]Use, error) { return d.contents.uses() }

// Describe walks the directories. It does not open the files for which inUse
// is true, as that could break a lease.
func Describe(dirs []string, inUse func(device, inode uint64) bool) (*Description, error) {
	type links struct {
		path   string
		unseen int
	}
	d, linked := &Description{}, make(map[[2]uint64]*links)
	var entries, digested uint64
	for _, dir := range dirs {
		var fs unix.Statfs_t
		if err := unix.Statfs(dir, &fs); err != nil {
			return nil, &os.PathError{Op: "statfs", Path: dir, Err: err}
		}
		tree := image.Tree{Path: dir, FSType: fs.Type}
		err := fsmeta.Walk(dir, func(e *fsmeta.Entry) error {
			if d.contents.add(e); e.Path == dir {
				tree.Device, tree.Inode = e.Device, e.Inode
				return nil
			}
			if entries++; entries > fsmeta.MaxEntries {
				return fsmeta.ErrTooMany
			}
			if !d.carries(e) {
				return nil
			}
			content := e.Size <= maxDigestedFile && digested < maxDigestedBytes && !inUse(e.Device, e.Inode)
			if content {
				digested += max(e.Size, image.PageSize)
			}
			tree.Manifest = binary.LittleEndian.AppendUint64(tree.Manifest, hashString(e.Path))
			tree.Manifest = binary.LittleEndian.AppendUint64(tree.Manifest, signature(e, content))
			if id := [2]uint64{e.Device, e.Inode}; linked[id] != nil {
				linked[id].unseen--
				return nil
			} else if e.Links > 1 && !e.IsDir() {
				linked[id] = &links{e.Path, int(e.Links) - 1}
			}
			tree.Files, tree.Bytes = tree.Files+1, tree.Bytes+e.Used
			return nil
		})
		if err != nil {
			return nil, err
		}
		d.Trees = append(d.Trees, tree)
	}
	for _, l := range linked {
		if l.unseen > 0 {
			d.Linked = append(d.Linked, l.path)
		}
	}
	return d, nil
}

func (d *Description) carries(e *fsmeta.Entry) bool {
	switch {
	case e.Foreign:
		d.Mounts = append(d.Mounts, e.Path)
		return false
	case e.IsDevice():
		d.Devices = append(d.Devices, e.Path)
		return false
	case e.Protected:
		d.Protected = append(d.Protected, e.Path)
	}
	return true
}

func parseManifest(data []byte) map[uint64]uint64 {
	signatures := make(map[uint64]uint64, len(data)/entryBytes)
	for ; len(data) >= entryBytes; data = data[entryBytes:] {
		signatures[binary.LittleEndian.Uint64(data)] = binary.LittleEndian.Uint64(data[8:])
	}
	return signatures
}
