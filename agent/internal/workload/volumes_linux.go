package workload

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A volume that one container mounts once, whole and for writing, is a carried directory of that container. The first container of
// the group copies any other in place, through a path of its worker, and the containers that mount it borrow its files.

// maxReadOnlyBytes is the size of the largest read-only volume that is copied and compared.
const maxReadOnlyBytes = 1 << 30

// A volumeUse is one mount of a volume.
type volumeUse struct {
	*sandbox.Volume
	member *sandbox.Member
}

// planVolumes decides how each local volume of a group migrates.
func planVolumes(members []*sandbox.Member) error {
	uses := make(map[string][]volumeUse)
	for _, m := range members {
		for j := range m.Volumes {
			if v := &m.Volumes[j]; !v.External {
				uses[v.Name] = append(uses[v.Name], volumeUse{v, m})
			}
		}
	}
	first := members[0]
	first.Dirs = make(map[string]string)
	for _, name := range slices.Sorted(maps.Keys(uses)) {
		all, one := uses[name], uses[name][0]
		if len(all) == 1 && one.Path != "" && !one.ReadOnly && one.Subpath == "" && len(one.nested()) == 0 && first.Replacement == nil {
			one.member.Carried = append(one.member.Carried, one.Path)
			continue
		}
		v, err := describeInPlace(all)
		large := errors.Is(err, errLarge)
		if err != nil && !large {
			return err
		}
		for _, u := range all {
			if u.External, u.Temporary = large, false; !large && u.Path != "" {
				u.member.Borrowed = append(u.member.Borrowed, u.Path)
			}
		}
		if !large {
			first.InPlace, first.Dirs[name] = append(first.InPlace, v), one.Dir
		}
	}
	for _, m := range members {
		slices.Sort(m.Carried)
	}
	return nil
}

// nested returns the container's mounts inside the volume, relative to it.
func (u volumeUse) nested() (paths []string) {
	for _, path := range u.member.Mounts {
		if rest, ok := strings.CutPrefix(path, u.Path+"/"); ok && u.Path != "" {
			paths = append(paths, filepath.Join(u.Subpath, rest))
		}
	}
	return paths
}

func describeInPlace(uses []volumeUse) (v image.Volume, err error) {
	v.Name = uses[0].Name
	dir := uses[0].Dir
	for _, u := range uses {
		if info, err := os.Lstat(filepath.Join(dir, u.Subpath)); err != nil || !info.IsDir() {
			return v, cmp.Or(err, sandbox.Refusef("mount its directory instead", "container %s mounts a single file of volume %s, which is not supported", u.member.Name, v.Name))
		}
		if u.Subpath != "" {
			v.Subpaths = appendNew(v.Subpaths, []string{u.Subpath})
		}
		for _, path := range u.nested() {
			if info, err := os.Lstat(filepath.Join(dir, path)); procfs.UnlessGone(err) != nil { // it may be inside another nested mount
				return v, err
			} else if err == nil && info.IsDir() {
				v.Subpaths = appendNew(v.Subpaths, []string{path})
			} else if err == nil {
				v.Covered = appendNew(v.Covered, []string{path})
			}
		}
	}
	if !slices.ContainsFunc(uses, func(u volumeUse) bool { return !u.ReadOnly }) {
		v.Digest, err = digestVolume(dir)
	}
	return v, err
}

var errLarge = errors.New("the volume is too large to compare")

// digestVolume hashes the names, owners, modes and content of a directory's entries.
func digestVolume(dir string) (string, error) {
	var paths []string
	var total int64
	hash := sha256.New()
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == dir {
			return err
		}
		st, _ := info.Sys().(*syscall.Stat_t)
		target, _ := os.Readlink(path) // fails unless it is a link
		fmt.Fprintf(hash, "%q %o %d %d %q\n", path[len(dir):], st.Mode, st.Uid, st.Gid, target)
		if info.Mode().IsRegular() {
			paths, total = append(paths, path), total+info.Size()
		}
		if total > maxReadOnlyBytes {
			return errLarge
		}
		return nil
	})
	for _, path := range paths {
		if err == nil {
			err = hashFile(hash, path)
		}
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), err
}

func hashFile(hash io.Writer, path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	n, err := io.Copy(hash, file)
	fmt.Fprintln(hash, n)
	return err
}

// volumeRecords is the directory with the records of the volumes' stale copies.
func (m *Managers) volumeRecords() string { return m.records("volumes", "") }
