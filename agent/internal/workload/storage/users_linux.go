package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// HostPaths returns where the host has the files that a process has mounted. It leaves out the mounts that the host has too.
func HostPaths(mounts, host []*procfs.Mount) (paths []string) {
	for _, m := range mounts {
		sameDevice := func(h *procfs.Mount) bool { return h.Major == m.Major && h.Minor == m.Minor }
		if slices.ContainsFunc(host, func(h *procfs.Mount) bool { return sameDevice(h) && h.Root == m.Root && h.Mountpoint == m.Mountpoint }) {
			continue
		}
		for _, h := range host {
			if sameDevice(h) && below(h.Root, m.Root) {
				paths = append(paths, join(h.Mountpoint, relative(h.Root, m.Root)))
			}
		}
	}
	return paths
}

// userOf returns a process that has mounted a path or a part of it, has a file in it open, or works below it; or 0.
func userOf(path string) (int, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return 0, unlessVanished(err)
	}
	host, err1 := procfs.Mounts()
	pids, err2 := procfs.All()
	if err := errors.Join(err1, err2); err != nil {
		return 0, err
	}
	seen := make(map[string]bool) // mount namespaces
	for _, pid := range slices.DeleteFunc(pids, func(pid int) bool { return pid == os.Getpid() }) {
		switch uses, err := usesPath(procfs.Process{PID: pid}, path, host, seen); {
		case uses:
			return pid, nil
		case procfs.UnlessGone(err) != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, os.ErrPermission): // a zombie, or hidden by a security module
			return 0, err
		}
	}
	return 0, nil
}

func usesPath(p procfs.Process, path string, host []*procfs.Mount, seen map[string]bool) (bool, error) {
	namespace, err := p.Link("ns/mnt")
	if err != nil {
		return false, err
	}
	if !seen[namespace] {
		mounts, err := p.Mounts()
		if err != nil || slices.ContainsFunc(HostPaths(mounts, host), func(mounted string) bool { return below(path, mounted) }) {
			return err == nil, err
		}
		seen[namespace] = true
	}
	inside := func(link, target string) bool {
		if !below(path, target) {
			return false
		}
		theirs, err1 := os.Stat(link)
		ours, err2 := os.Stat(target)
		return err1 == nil && err2 == nil && os.SameFile(theirs, ours) && (target != path || !ours.IsDir())
	}
	links, err := p.FDLinks()
	for _, l := range links {
		if inside(l.Path, l.Target) {
			return true, nil
		}
	}
	cwd, cwdErr := p.Link("cwd")
	return inside(p.Path("cwd"), cwd), errors.Join(err, cwdErr)
}

// OpenFiles lists the files that processes have open or mapped, and says which of them they can write.
// The paths are as the processes see them.
func OpenFiles(pids []int) (map[string]bool, error) {
	all := make(map[string]bool)
	for _, pid := range pids {
		p := procfs.Process{PID: pid}
		links, err1 := p.FDLinks()
		vmas, err2 := p.Maps()
		if err := errors.Join(procfs.UnlessGone(err1), procfs.UnlessGone(err2)); err != nil {
			return nil, fmt.Errorf("listing the files of process %d: %w", pid, err)
		}
		for _, l := range links {
			if link := new(unix.Stat_t); strings.HasPrefix(l.Target, "/") && unix.Lstat(l.Path, link) == nil { // it may be closed
				all[l.Target] = all[l.Target] || link.Mode&unix.S_IWUSR != 0
			}
		}
		for _, v := range vmas {
			if strings.HasPrefix(v.Name, "/") {
				all[v.Name] = all[v.Name] || v.Shared && v.Prot&unix.PROT_WRITE != 0
			}
		}
	}
	return all, nil
}
