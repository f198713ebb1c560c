package file

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// FlushShared has the servers of network file systems get what processes have written to files there, by write(2) or a
// mapping: another host sees no more. It is to be called before they stand still, which makes the second time short, and
// when they do.
func FlushShared(ctx context.Context, pids []int) error {
	table, err := procfs.Mounts()
	if err != nil {
		return err
	}
	mounts := networkMounts(table)
	if len(mounts) == 0 {
		return nil
	}
	var links []string
	for _, pid := range pids {
		some, err := writtenBelow(procfs.Process{PID: pid}, mounts)
		if err != nil && !kind.IsGone(err) {
			return err
		}
		links = append(links, some...)
	}
	done := make(chan error, 1)
	go func() {
		var group errgroup.Group
		group.SetLimit(16)
		for _, link := range links {
			group.Go(func() error { return flushFile(link) })
		}
		done <- group.Wait()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done(): // a server may never answer
		return fmt.Errorf("flushing files on shared storage: %w", context.Cause(ctx))
	}
}

// networkTypes are file systems that other hosts may share. FUSE types have a subtype after a dot.
var networkTypes = []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "9p", "afs", "gfs2", "ocfs2", "fuse", "virtiofs", "gpfs", "beegfs", "pvfs2", "panfs", "wekafs", "vboxsf"}

// networkMounts are where network file systems are mounted.
func networkMounts(table []*procfs.Mount) (points []string) {
	for _, m := range table {
		if kind, _, _ := strings.Cut(m.FSType, "."); slices.Contains(networkTypes, kind) {
			points = append(points, m.Mountpoint)
		}
	}
	return points
}

// writtenBelow are links of /proc to the files below some directories that a process may have written to.
func writtenBelow(p procfs.Process, dirs []string) ([]string, error) {
	below := func(path string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return dir == "/" || strings.HasPrefix(path, dir+"/") })
	}
	var links []string
	open, err := p.FDLinks()
	if err != nil {
		return nil, err
	}
	for _, l := range open {
		if !strings.HasPrefix(l.Target, "/") || !below(l.Target) {
			continue
		}
		if info, err := p.FDInfo(l.FD); err == nil && info.Flags&unix.O_ACCMODE != unix.O_RDONLY {
			links = append(links, l.Path)
		}
	}
	vmas, err := p.Maps()
	if err != nil {
		return nil, err
	}
	for i := range vmas {
		if v := &vmas[i]; v.Shared && below(v.Name) {
			links = append(links, p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End)))
		}
	}
	return links, nil
}

// flushFile flushes what is behind a link. It is opened anew: whether writing has failed the program is to hear by its own
// descriptor.
func flushFile(link string) error {
	var st unix.Stat_t
	if unix.Stat(link, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil // closed, or nothing that is written there
	}
	sync := unix.Fsync
	file, err := kind.OpenAsOwner(link, unix.O_RDONLY|unix.O_NONBLOCK, &st)
	if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) { // root is nobody there: all of the file system, then
		sync = unix.Syncfs
		path, linkErr := os.Readlink(link)
		if linkErr != nil {
			return nil // it was closed
		}
		file, err = os.OpenFile(filepath.Dir(path), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	}
	if errors.Is(err, unix.ENOENT) {
		return nil // closed, or removed
	}
	if err != nil {
		return fmt.Errorf("flushing %s: %w", link, err)
	}
	defer file.Close()
	if err := sync(int(file.Fd())); err != nil && !errors.Is(err, unix.EINVAL) { // not a file that is written anywhere
		return fmt.Errorf("flushing %s: %w", link, err)
	}
	return nil
}
