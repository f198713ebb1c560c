package freezer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Mount finds out where the version 2 hierarchy is mounted.
func Mount() (string, error) {
	mounts, err := procfs.Mounts()
	if err != nil {
		return "", err
	}
	if mount, ok := findMount(mounts); ok {
		return mount, nil
	}
	return "", fmt.Errorf("no cgroup v2 hierarchy in /proc/self/mountinfo: mount one, as in mount -t cgroup2 none /sys/fs/cgroup: %w", errors.ErrUnsupported)
}

// findMount looks for a mount of the whole hierarchy, as far as this cgroup namespace shows it.
func findMount(mounts []*procfs.Mount) (string, bool) {
	for _, m := range mounts {
		if m.FSType == "cgroup2" && m.Root == "/" && m.Mountpoint != "" {
			return m.Mountpoint, true
		}
	}
	return "", false
}

// A Group is a control group.
type Group struct{ dir string }

// At is the group whose directory is dir.
func At(dir string) Group { return Group{dir} }

// Of is the group that process pid is in; root is where the hierarchy is mounted.
func Of(root string, pid int) (Group, error) {
	path := procfs.Process{PID: pid}.Path("cgroup")
	content, err := os.ReadFile(path)
	if err != nil {
		return Group{}, err
	}
	within, err := parseMembership(string(content))
	if err != nil {
		return Group{}, fmt.Errorf("reading %s: %w", path, err)
	}
	return At(filepath.Join(root, within)), nil
}

// parseMembership finds the line 0::/PATH.
func parseMembership(content string) (string, error) {
	for line := range strings.Lines(content) {
		within, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "0::")
		switch {
		case !ok:
			continue
		case !strings.HasPrefix(within, "/"):
			return "", fmt.Errorf("group %q", within)
		case slices.Contains(strings.Split(within, "/"), ".."):
			return "", fmt.Errorf("cgroup %s is outside this cgroup namespace", within)
		}
		return within, nil
	}
	return "", fmt.Errorf("no version 2 hierarchy: %w", errors.ErrUnsupported)
}

// Dir is the group's directory.
func (g Group) Dir() string { return g.dir }

// Child is a group below g.
func (g Group) Child(name string) Group { return At(filepath.Join(g.dir, name)) }

// Parent is the group above g.
func (g Group) Parent() Group { return At(filepath.Dir(g.dir)) }

func (g Group) path(file string) string { return filepath.Join(g.dir, file) }

// Make makes the group if it does not exist.
func (g Group) Make() error {
	err := os.Mkdir(g.dir, 0o755)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// Add moves a process with all its threads into the group. Moving takes
// milliseconds, in which the process runs.
func (g Group) Add(pid int) error {
	err := g.write("cgroup.procs", strconv.Itoa(pid))
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = fmt.Errorf("%w: it is part of a threaded subtree", err)
	}
	if err != nil {
		return fmt.Errorf("moving process %d into cgroup %s: %w", pid, g.dir, err)
	}
	return nil
}

// Processes lists the processes of the group, those of groups below left out.
// A group that does not exist has none.
func (g Group) Processes() ([]int, error) {
	pids, err := g.Leaders()
	if err != nil {
		return nil, err
	}
	// A process is listed where its first thread is, and one that has exited does not move with the others.
	tids, err := g.list("cgroup.threads")
	last := 0 // most threads follow one of the same process
	for _, tid := range tids {
		has := func(pid int) bool {
			last = pid
			return unix.Tgkill(pid, tid, 0) == nil
		}
		if slices.Contains(pids, tid) || has(last) || slices.ContainsFunc(pids, has) {
			continue
		}
		if status, err := (procfs.Process{PID: tid}).ThreadStatus(tid); err == nil && status.TGID > 0 && !slices.Contains(pids, status.TGID) { // or it has ended
			pids = append(pids, status.TGID)
		}
	}
	return pids, err
}

// Leaders is Processes without those whose main thread exited in another group. It does not take longer for more threads.
func (g Group) Leaders() ([]int, error) {
	pids, err := g.list("cgroup.procs")
	if slices.Contains(pids, 0) {
		return nil, fmt.Errorf("a process of group %s is not in this PID namespace", g.dir)
	}
	return pids, err
}

// Settled reports whether every thread of the group is frozen at this moment. One that was killed is not, once it has woken up.
func (g Group) Settled() (bool, error) { return g.hasEvent("frozen 1") }

// Populated reports whether the group, or one below it, has a live process.
func (g Group) Populated() (bool, error) { return g.hasEvent("populated 1") }

func (g Group) hasEvent(line string) (bool, error) {
	events, err := readFile(g.path("cgroup.events"))
	if notThere(err) {
		return false, nil
	}
	return bytes.Contains(events, []byte(line)), err
}

// open is os.OpenFile without the poller, which costs as much as a read.
func open(path string, flags int) (*os.File, error) {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

func readFile(path string) ([]byte, error) {
	file, err := open(path, unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(file)
}

// list reads a file of ids.
func (g Group) list(name string) ([]int, error) {
	content, err := readFile(g.path(name))
	if notThere(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var pids []int
	for word := range strings.FieldsSeq(string(content)) {
		pid, err := strconv.Atoi(word)
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", g.path(name), err)
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// Freeze freezes the group and returns when all of it stands still. On an error
// some of it may: that stays so until Thaw.
func (g Group) Freeze(ctx context.Context) error {
	events, err := open(g.path("cgroup.events"), unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer events.Close()
	if err := g.write("cgroup.freeze", "1"); err != nil {
		return err
	}
	if err := g.await(ctx, events, "frozen 1"); err != nil {
		return fmt.Errorf("freezing cgroup %s: %w", g.dir, err)
	}
	return nil
}

// Thaw lets the group go on. Tasks that are stopped for other reasons stay so.
func (g Group) Thaw() error { return g.write("cgroup.freeze", "0") }

// Kill kills all processes of the group, frozen or not. A group that does not exist has none.
func (g Group) Kill() error {
	if err := g.write("cgroup.kill", "1"); err != nil && !notThere(err) {
		return fmt.Errorf("killing the processes of cgroup %s: %w", g.dir, err)
	}
	pids, err := g.Processes() // of which that has passed over those whose first thread is elsewhere
	for _, pid := range pids {
		if (procfs.Process{PID: pid}).Leaderless() {
			_ = unix.Kill(pid, unix.SIGKILL) // or it has ended
		}
	}
	return err
}

// write never makes a file: what is not there must say so.
func (g Group) write(name, value string) error {
	file, err := open(g.path(name), unix.O_WRONLY)
	if err != nil {
		return err
	}
	_, err = file.WriteString(value)
	return errors.Join(err, file.Close())
}

// Frozen reports whether the group is frozen or about to be. A group that does
// not exist is not.
func (g Group) Frozen() (bool, error) {
	content, err := readFile(g.path("cgroup.freeze"))
	if notThere(err) {
		return false, nil
	}
	return strings.TrimSpace(string(content)) == "1", err
}

// AwaitEmpty waits until everything in the group has exited, or the group is gone.
func (g Group) AwaitEmpty(ctx context.Context) error {
	events, err := os.Open(g.path("cgroup.events"))
	if err == nil {
		defer events.Close()
		err = g.await(ctx, events, "populated 0")
	}
	if notThere(err) {
		return nil
	}
	return err
}

// Remove removes the group once everything in it has exited. One that is not
// there any more is all right.
func (g Group) Remove(ctx context.Context) error {
	if err := g.AwaitEmpty(ctx); err != nil {
		return fmt.Errorf("removing cgroup %s: %w", g.dir, err)
	}
	if err := os.Remove(g.dir); !notThere(err) {
		return err
	}
	return nil
}

// Was reports whether a process, alive or not asked for its status since it ended,
// is in a group of this name, which may have been removed. cgroup.procs does not list
// one that has ended; its own membership stays (cgroups(7), "/proc files").
func (g Group) Was(pid int) bool {
	content, err := procfs.Process{PID: pid}.Read("cgroup")
	if err != nil {
		return false
	}
	within, err := parseMembership(string(content))
	return err == nil && filepath.Base(strings.TrimSuffix(within, " (deleted)")) == filepath.Base(g.dir)
}

// notThere reports that a group does not exist, or not any more.
func notThere(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) }

// How long to wait for a report before looking by ourselves: the kernel reports
// changes of cgroup.events at most every ten milliseconds
// (CGROUP_FILE_NOTIFY_MIN_INTV, kernel/cgroup/cgroup.c), which is long for a
// freeze, and nothing reports that a context has ended.
const (
	lookFirst = 20 * time.Microsecond
	lookLast  = 10 * time.Millisecond
)

// await waits until cgroup.events has a line.
func (g Group) await(ctx context.Context, events *os.File, line string) error {
	content := make([]byte, 256)
	for wait := lookFirst; ; wait = min(wait+wait/4, lookLast) {
		n, err := events.ReadAt(content, 0)
		if n == 0 {
			return fmt.Errorf("reading %s: %w", events.Name(), err)
		}
		if bytes.Contains(content[:n], []byte(line)) {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("waiting for %s to report %q: %w", events.Name(), line, context.Cause(ctx))
		}
		poll := []unix.PollFd{{Fd: int32(events.Fd()), Events: unix.POLLPRI}}
		timeout := unix.NsecToTimespec(int64(wait))
		if _, err := unix.Ppoll(poll, &timeout, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("waiting for %s: %w", events.Name(), err)
		}
	}
}
