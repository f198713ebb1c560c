package procfs

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// ErrGone says that the process has exited.
var ErrGone = errors.New("process no longer exists")

// A Process is a process seen through /proc.
type Process struct {
	PID int
	// Thread, if not 0, is the result of Living for a process that is stopped.
	Thread int
}

// Path is the path of one of the process's files, by way of its [Process.Living] thread.
func (p Process) Path(name string) string {
	if name == "task" || strings.HasPrefix(name, "task/") { // which all have
		return directory(p.PID) + name
	}
	return directory(p.Living()) + name
}

func directory(id int) string { return "/proc/" + strconv.Itoa(id) + "/" }

// Read reads one of the process's files.
func (p Process) Read(name string) ([]byte, error) { return get(p.Path(name), name, ReadFile) }

// Gone reports the error of reading a process, descriptor or file that no longer exists.
func Gone(err error) bool {
	return errors.Is(err, ErrGone) || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
}

// UnlessGone returns nil for an error that [Gone] reports, and otherwise the error.
func UnlessGone(err error) error {
	if Gone(err) {
		return nil
	}
	return err
}

// get reads what is at a path, and tells a process that is gone from one without a file of that name.
func get[T any](path, name string, by func(path string) (T, error)) (T, error) {
	v, err := by(path)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		if _, statErr := os.Stat(strings.TrimSuffix(path, name)); statErr != nil {
			err = fmt.Errorf("reading %s: %w", path, ErrGone)
		}
	}
	return v, err
}

// readBuffers keep the many small reads of a freeze from growing the heap.
var readBuffers = sync.Pool{New: func() any { return new(make([]byte, 4096)) }}

// ReadFile is os.ReadFile without what a file of /proc has no use for, such as
// registering it with the runtime's poller: that takes as long as the reading.
func ReadFile(path string) ([]byte, error) {
	fd, err := ignoringEINTR(func() (int, error) { return unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	buffer := readBuffers.Get().(*[]byte)
	defer readBuffers.Put(buffer)
	data := (*buffer)[:0]
	for {
		n, err := ignoringEINTR(func() (int, error) { return unix.Read(fd, data[len(data):cap(data)]) })
		if err != nil {
			return nil, &os.PathError{Op: "read", Path: path, Err: err}
		}
		if n == 0 {
			*buffer = data
			return slices.Clone(data), nil
		}
		data = data[:len(data)+n]
		if cap(data)-len(data) < 1024 {
			data = slices.Grow(data, len(data))
		}
	}
}

func ignoringEINTR(f func() (int, error)) (int, error) {
	for {
		if n, err := f(); !errors.Is(err, unix.EINTR) {
			return n, err
		}
	}
}

// Link reads one of the process's symbolic links.
func (p Process) Link(name string) (string, error) { return get(p.Path(name), name, os.Readlink) }

func read[T any](p Process, name string, parse func([]byte) (T, error)) (T, error) {
	data, err := p.Read(name)
	if err != nil {
		var none T
		return none, err
	}
	v, err := parse(data)
	if err != nil {
		return v, fmt.Errorf("reading %s: %w", p.Path(name), err)
	}
	return v, nil
}

// Maps reads /proc/PID/maps.
//
// The kernel writes the file in pieces. What a running process does to its
// mappings between two of them may show as an overlap: then it is read again.
func (p Process) Maps() ([]VMA, error) {
	for tries := 1; ; tries++ {
		vmas, err := read(p, "maps", ParseMaps)
		if !errors.Is(err, errOverlap) || tries == mapsTries {
			return vmas, err
		}
	}
}

// mapsTries bounds how often an inconsistent list is read again.
const mapsTries = 100

// Smaps reads the flags of all mappings. The kernel walks the page tables for
// it: about 10 ms for each GiB in memory.
func (p Process) Smaps() (map[uint64]VMFlags, error) { return read(p, "smaps", ParseSmaps) }

// Status reads /proc/PID/status.
func (p Process) Status() (Status, error) { return read(p, "status", ParseStatus) }

// ThreadStatus reads /proc/PID/task/TID/status.
func (p Process) ThreadStatus(tid int) (Status, error) {
	return read(p, "task/"+strconv.Itoa(tid)+"/status", ParseStatus)
}

// Stat reads /proc/PID/stat. Of a process that lives on without its first thread it tells who it is by that, and all else by another.
func (p Process) Stat() (Stat, error) {
	data, err := get(directory(p.PID)+"stat", "stat", ReadFile)
	if err != nil {
		return Stat{}, err
	}
	first, err := ParseStat(data)
	if err != nil {
		return first, fmt.Errorf("reading %sstat: %w", directory(p.PID), err)
	}
	if first.Exiting() {
		if other, err := read(p, "stat", ParseStat); err == nil && !other.Exiting() {
			other.Command, other.StartTime, other.ExitSignal = first.Command, first.StartTime, first.ExitSignal
			return other, nil
		}
	}
	return first, nil
}

// ThreadStat is that of one thread, for which the kernel does not go through all others.
func (p Process) ThreadStat(tid int) (Stat, error) {
	return read(p, "task/"+strconv.Itoa(tid)+"/stat", ParseStat)
}

// Limits reads /proc/PID/limits.
func (p Process) Limits() ([LimitCount]Limit, error) { return read(p, "limits", ParseLimits) }

// Timers reads /proc/PID/timers.
func (p Process) Timers() ([]Timer, error) { return read(p, "timers", ParseTimers) }

// FDInfo reads /proc/PID/fdinfo/FD.
func (p Process) FDInfo(fd int) (FDInfo, error) {
	return read(p, "fdinfo/"+strconv.Itoa(fd), ParseFDInfo)
}

// HasVariable reports whether the process started with an environment entry, given as NAME=VALUE.
// It is false if the process has exited.
func (p Process) HasVariable(entry string) bool {
	environment, _ := p.Read("environ")
	return slices.Contains(strings.Split(string(environment), "\x00"), entry)
}

// Number reads a file that holds one number, in base 10 or as base says.
func (p Process) Number(name string, base int) (int64, error) {
	return read(p, name, func(data []byte) (int64, error) {
		return strconv.ParseInt(strings.TrimSpace(string(data)), base, 64)
	})
}

// FDs lists the process's descriptors in ascending order.
func (p Process) FDs() ([]int, error) { return p.numbers("fd") }

// Threads lists the process's threads in ascending order.
func (p Process) Threads() ([]int, error) {
	tids, err := p.numbers("task")
	slices.Sort(tids)
	return tids, err
}

// numbers lists a directory in the kernel's order: descriptors ascending, threads by age.
func (p Process) numbers(name string) ([]int, error) {
	dir, err := os.Open(p.Path(name))
	if err != nil {
		if errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("reading %s: %w", p.Path(name), ErrGone)
		}
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return nil, fmt.Errorf("reading %s: %w", dir.Name(), ErrGone)
	}
	if err != nil {
		return nil, err
	}
	all := make([]int, len(names))
	for i, name := range names {
		if all[i], err = strconv.Atoi(name); err != nil {
			return nil, fmt.Errorf("reading %s: %w", dir.Name(), err)
		}
	}
	return all, nil
}

// Children lists the processes whose parent is p.
func (p Process) Children() ([]int, error) {
	tids, err := p.Threads()
	if err != nil {
		return nil, err
	}
	var all []int
	for _, tid := range tids {
		data, err := p.Read("task/" + strconv.Itoa(tid) + "/children")
		if errors.Is(err, os.ErrNotExist) {
			continue // the thread is gone, and its children are another's now
		}
		if err != nil {
			return nil, err
		}
		for word := range strings.FieldsSeq(string(data)) {
			pid, err := strconv.Atoi(word)
			if err != nil {
				return nil, fmt.Errorf("reading the children of thread %d: %w", tid, err)
			}
			all = append(all, pid)
		}
	}
	return all, nil
}

// All lists the processes of this PID namespace.
func All() ([]int, error) {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	var all []int
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil {
			all = append(all, pid)
		}
	}
	slices.Sort(all)
	return all, nil
}

// CutDeleted takes the mark of a deleted file off a path.
func CutDeleted(path string) (string, bool) { return strings.CutSuffix(path, deletedSuffix) }

// Write writes a value to a file of /proc, in three system calls; os.WriteFile takes nine.
func Write(path, content string) error {
	fd, err := ignoringEINTR(func() (int, error) { return unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	if _, err := ignoringEINTR(func() (int, error) { return unix.Write(fd, []byte(content)) }); err != nil {
		return &os.PathError{Op: "write", Path: path, Err: err}
	}
	return nil
}
