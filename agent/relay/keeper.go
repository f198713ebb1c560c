package relay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/parasite"
)

// KeeperName is what the processes are called that keep streams open while no agent runs.
const KeeperName = "pagurus-stream"

// A keeper is such a process. The next agent knows it by this.
type keeper struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // another process may have the PID by then
}

// What a keeper has open, by its descriptors.
const (
	keptPipe = iota
	keptStore
	keptNote
)

// keep starts a keeper, in a control group that it may have to make.
func keep(group string, files ...*os.File) (k keeper, err error) {
	fds := make([]int, len(files))
	for i, f := range files {
		if err := control(f, func(fd int) error { fds[i] = fd; return nil }); err != nil {
			return k, err
		}
	}
	if k.PID, err = startKeeper(group, fds); err != nil {
		return k, err
	}
	stat, err := procfs.Process{PID: k.PID}.Stat()
	k.Start = stat.StartTime
	if err != nil {
		err = errors.Join(err, k.end())
	}
	return k, err
}

func startKeeper(group string, fds []int) (int, error) {
	if group == "" {
		return parasite.Idle(KeeperName, nil, fds...)
	}
	const tries = 10 // an empty group is removed by who sweeps
	for try := 1; ; try++ {
		err := os.MkdirAll(group, 0o755)
		var dir *os.File
		if err == nil {
			dir, err = os.Open(group)
		}
		pid := 0
		if err == nil {
			pid, err = parasite.Idle(KeeperName, dir, fds...)
			err = errors.Join(err, dir.Close())
		}
		if err == nil || try == tries || !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			return pid, err
		}
	}
}

// there reports whether the keeper is.
func (k keeper) there() bool {
	stat, err := procfs.Process{PID: k.PID}.Stat()
	return err == nil && stat.StartTime == k.Start && !stat.Exiting()
}

// take gets what it keeps.
func (k keeper) take() (pipe *os.File, s *store, err error) {
	process, err := unix.PidfdOpen(k.PID, 0)
	if err == nil && !k.there() {
		err = errors.Join(errors.New("its PID was reused"), unix.Close(process))
	}
	if err != nil {
		return nil, nil, fmt.Errorf("finding the relay helper process: %w", err)
	}
	defer unix.Close(process)
	var files [keptNote + 1]*os.File
	for i := range files {
		fd, err := unix.PidfdGetfd(process, i, 0)
		if err != nil {
			return nil, nil, errors.Join(fmt.Errorf("taking over a stream: %w", err), closeAll(files[:i]))
		}
		files[i] = os.NewFile(uintptr(fd), KeeperName)
	}
	if s, err = openStore(files[keptStore], files[keptNote]); err != nil {
		return nil, nil, errors.Join(err, closeAll(files[:]))
	}
	return files[keptPipe], s, nil
}

func closeAll(files []*os.File) error {
	var errs []error
	for _, f := range files {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

// end ends it.
func (k keeper) end() error {
	if k.PID == 0 || !k.there() {
		return nil
	}
	if err := unix.Kill(k.PID, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("terminating the relay helper process: %w", err)
	}
	for {
		_, err := unix.Wait4(k.PID, nil, 0, nil)
		if !errors.Is(err, unix.EINTR) {
			return nil // it is another agent's child, if it is not ours
		}
	}
}
