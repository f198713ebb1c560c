package systemd

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// runRules recognize the files in /run that a service has made without declaring them. A file counts if it
// has changed since the service started, does not hold the PID of another process, and
//
//   - holds the PID of one of the service's processes; or
//   - is named after the service or after its PID file, or lies in a directory that is; or
//   - is named by the service's command line or environment; or
//   - is owned by a user that only this service runs as.
//
// Older files count in a preserved RuntimeDirectory= that no other service uses. A symbolic link counts if its target does.
// The files are read in the freeze, and written before the thaw.
type runRules struct {
	Cgroup    string
	Since     int64    // Unix nanoseconds
	Names     []string `json:",omitempty"`
	Paths     []string `json:",omitempty"`
	UIDs      []uint32 `json:",omitempty"`
	Preserved []string `json:",omitempty"`
	Skip      []string `json:",omitempty"` // directories that migrate otherwise
}

// runDir is a variable for tests.
var runDir = "/run"

// foreignRunDirs are in runDir, and belong to the system or to other managers.
var foreignRunDirs = words("systemd udev user log credentials netns mount dbus docker containerd containers libpod crun runc pagurus pagurus-coordinator")

const (
	runDepth    = 5
	maxRunBytes = 4 << 20
	maxRunFiles = 1000
)

func (d *description) findRunFiles(context.Context) (err error) {
	r := runRules{Cgroup: d.unit["ControlGroup"], Since: d.unit.since(), Names: d.names(), Skip: slices.Concat(d.Layers, d.spec.Scratch, d.sandbox.Main().Carried, d.options.CarryDirectories)}
	if _, instance, ok := strings.Cut(strings.TrimSuffix(d.Name, ".service"), "@"); ok {
		r.Names = []string{instance, r.Names[0] + "-" + instance}
	}
	for _, path := range slices.Concat(d.unit.namedPaths(), d.unit.directories("ReadWritePaths"), d.procs.cwds) {
		if path = strings.Replace(path, "/var/run/", "/run/", 1); strings.HasPrefix(path, runDir+"/") && !fhs.IsCommon(path) {
			r.Paths = appendNew(r.Paths, path)
		}
	}
	if d.unit["RuntimeDirectoryPreserve"] == "yes" {
		r.Preserved = slices.DeleteFunc(d.unit.directories("RuntimeDirectory"), func(dir string) bool { return d.shared[dir] != nil })
	}
	r.UIDs = slices.DeleteFunc(slices.Clone(d.procs.uids), func(uid uint32) bool { return !d.dedicated(uid) || slices.Contains(d.othersUIDs, uid) })
	d.spec.Run = r
	d.spec.RunFiles, err = r.find(d.Name, d.procs, false)
	for _, f := range d.spec.RunFiles {
		dir := f.Path
		if !f.isDir() {
			dir = filepath.Dir(dir)
		}
		err = errors.Join(err, d.needDirectory(dir))
	}
	return err
}

// A runEntry is a candidate.
type runEntry struct {
	runFile
	recent bool
	pid    int // that it holds, or 0
}

// list returns the directories, links and regular files in /run, outer ones first.
func (r *runRules) list() (all []runEntry, err error) {
	mounts, err := procfs.Mounts()
	if err != nil {
		return nil, err
	}
	skipped := slices.Concat(r.Skip, mountedPaths(mounts))
	err = walk(runDir, runDepth, func(path string, e fs.DirEntry) error {
		switch {
		case path == runDir || !e.IsDir() && !e.Type().IsRegular() && e.Type() != fs.ModeSymlink:
			return nil
		case foreignRunDirs[strings.TrimPrefix(path, runDir+"/")] || slices.Contains(skipped, path) || strings.HasPrefix(e.Name(), ".pagurus-"):
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		f, st, err := statRunFile(path)
		entry := runEntry{runFile: f, recent: st.Ctim.Nano() >= r.Since || within(r.Preserved, path)}
		if err == nil && e.Type().IsRegular() && entry.recent {
			entry.pid, err = pidIn(path)
		}
		if err == nil {
			all = append(all, entry)
		}
		return err
	})
	return all, err
}

// mountedPaths returns the mount points other than /run/lock, and the directories behind overlays.
func mountedPaths(mounts []*procfs.Mount) (paths []string) {
	for _, m := range mounts {
		if m.Mountpoint != runDir+"/lock" {
			paths = append(paths, m.Mountpoint)
		}
		for option := range strings.SplitSeq(m.VFSOptions, ",") {
			if key, dir, _ := strings.Cut(option, "="); key == "upperdir" || key == "workdir" {
				paths = append(paths, dir)
			}
		}
	}
	return paths
}

// pidIn returns the number on the first line of a file, or 0.
func pidIn(path string) (int, error) {
	const longest = 32
	head, err := readRegular(path, longest)
	line, _, _ := bytes.Cut(head, []byte("\n"))
	pid, _ := strconv.Atoi(string(bytes.TrimSpace(line)))
	if errors.Is(err, unix.EWOULDBLOCK) { // another process has a lease
		err = nil
	}
	return max(pid, 0), err
}

func readRegular(path string, most int64) ([]byte, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, most))
}

// isPIDFile reports a PID file of a living process.
func isPIDFile(path string, pid int) bool {
	return pid > 0 && (strings.HasSuffix(path, "pid") || strings.HasSuffix(path, ".lock")) && unix.Kill(pid, 0) == nil
}

// named reports a path with a component that is one of the names, with or without an extension.
func named(names []string, path string) bool {
	return slices.ContainsFunc(strings.Split(strings.TrimPrefix(path, runDir), "/"), func(part string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return name != "" && (part == name || strings.HasPrefix(part, name+".")) })
	})
}

// find returns a service's run-time files, outer ones first.
func (r *runRules) find(unit string, procs *processes, withContent bool) (files []runFile, err error) {
	entries, err := r.list()
	if err != nil {
		return nil, err
	}
	names, stem := slices.Clone(r.Names), r.Names[:min(1, len(r.Names))]
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Path, ".pid"); ok && slices.Contains(procs.pids, e.pid) && !strings.Contains(unit, "@") && filepath.Dir(name) == runDir {
			names = append(names, filepath.Base(name))
		}
	}
	matches := func(path string) bool {
		return named(names, path) || within(r.Paths, path) || within(r.Preserved, path)
	}
	var size int64
	for _, e := range entries {
		ownPID, ownUser := slices.Contains(procs.pids, e.pid), slices.Contains(r.UIDs, e.UID)
		switch f := e.runFile; {
		case f.isDir() && (matches(f.Path) || ownUser && e.recent):
		case f.isDir() || !e.recent || !ownPID && isPIDFile(f.Path, e.pid):
			continue
		case f.Target != "":
			if !e.followLink(matches) {
				continue
			}
		case !ownPID && !ownUser && !matches(f.Path):
			continue
		default:
			e.Own, e.Open = ownPID && isPIDFile(f.Path, e.pid) || ownUser || named(stem, filepath.Dir(f.Path)), procs.open[f.Path]
		}
		if !e.Open {
			size += e.Size
		}
		if files = append(files, e.runFile); size > maxRunBytes || len(files) > maxRunFiles {
			return nil, sandbox.Refusef("add "+migrate.CarryDirectoryFlag(filepath.Dir(e.Path))+", or make it a RuntimeDirectory=",
				"%s has more than %d MiB or %d undeclared files in %s, such as %s", unit, maxRunBytes>>20, maxRunFiles, runDir, e.Path)
		}
	}
	for i := range files {
		if f := &files[i]; withContent && f.Mode&unix.S_IFMT == unix.S_IFREG && !f.Open && err == nil {
			f.Content, err = readRegular(f.Path, maxRunBytes)
		}
	}
	return files, err
}

// followLink reports a symbolic link that matches, or whose target does. A link that leads out of /run and back, as through
// /etc/alternatives, gets its final target: the destination may lack the step in between.
func (e *runEntry) followLink(matches func(path string) bool) bool {
	final, _ := filepath.EvalSymlinks(e.Path) // a dangling link has only its own name
	if !strings.HasPrefix(final, runDir+"/") || !matches(final) {
		return matches(e.Path)
	}
	if filepath.IsAbs(e.Target) && !strings.HasPrefix(e.Target, runDir+"/") {
		e.Target = final
	}
	e.Own = true
	return true
}

// checkRunFiles refuses a destination on which another process has one of the service's PID files. Other files there are left-overs.
func checkRunFiles(files []runFile) error {
	for _, f := range files {
		there, _, err := statRunFile(f.Path)
		pid := 0
		if err == nil && there.Mode&unix.S_IFMT == unix.S_IFREG {
			pid, err = pidIn(f.Path)
		}
		switch {
		case ignoreMissing(err) != nil:
			return err
		case err == nil && there.isDir() != f.isDir():
			return sandbox.Refusef("move it away there", "%s has another file type on the destination", f.Path)
		case isPIDFile(f.Path, pid):
			return sandbox.Refusef("stop that process, or remove the file if it is a left-over", "%s names process %d, which runs on the destination", f.Path, pid)
		}
	}
	return nil
}

// removeRunFiles removes the source's files that certainly belonged to the service, as its stop would have.
func removeRunFiles(files []runFile) {
	for _, f := range files {
		if f.Own {
			_ = f.inParent(func(dir int, name string) error { return unix.Unlinkat(dir, name, 0) }) // a left-over is replaced on return
		}
	}
}
