package stale

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A Ledger remembers the directories that arrived with each process, so that they leave with it again.
// The empty Ledger keeps nothing.
type Ledger string

// Workload takes the place of a PID in the ledger of a container or unit. That entry outlasts restarts.
const Workload = 0

// bootID is a variable for tests.
var bootID = "/proc/sys/kernel/random/boot_id"

// LedgerIn returns the ledger in a data directory, which may be empty.
func LedgerIn(dataDir string) Ledger {
	if dataDir == "" {
		return ""
	}
	return Ledger(filepath.Join(dataDir, "carried-v1"))
}

// Path returns the file of a running process's entry.
func (l Ledger) Path(pid int) (string, error) {
	if pid == Workload {
		return filepath.Join(string(l), "workload"), nil
	}
	stat, err := procfs.Process{PID: pid}.Stat()
	if err != nil {
		return "", err
	}
	boot, err := os.ReadFile(bootID)
	if err != nil {
		return "", errors.New("reading the boot ID: " + err.Error()) // not wrapped: ENOENT would mean that the process is gone
	}
	return filepath.Join(string(l), fmt.Sprintf("%d.%d.%s", pid, stat.StartTime, strings.TrimSpace(string(boot)))), nil
}

// Remember replaces the entry of a process, unless it has exited. Without directories, it removes the entry.
func (l Ledger) Remember(pid int, dirs []string) error {
	if l == "" {
		return nil
	}
	path, err := l.Path(pid)
	if err == nil && len(dirs) == 0 {
		err = os.Remove(path)
	}
	switch {
	case absent(err):
		return nil
	case err != nil || len(dirs) == 0:
		return err
	}
	if err := os.MkdirAll(string(l), 0o700); err != nil {
		return err
	}
	return errors.Join(l.prune(), atomicfile.Write(path, []byte(strings.Join(dirs, "\x00")), 0o600))
}

// Recall returns the directories of a process.
func (l Ledger) Recall(pid int) ([]string, error) {
	if l == "" {
		return nil, nil
	}
	var data []byte
	path, err := l.Path(pid)
	if err == nil {
		data, err = os.ReadFile(path)
	}
	if err != nil && !absent(err) {
		return nil, fmt.Errorf("reading the list of carried directories: %w", err)
	}
	return strings.FieldsFunc(string(data), func(r rune) bool { return r == 0 }), nil
}

func absent(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, procfs.ErrGone) }

// prune removes the entries of processes that have exited or left.
func (l Ledger) prune() error {
	entries, err := os.ReadDir(string(l))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		number, _, _ := strings.Cut(e.Name(), ".")
		pid, err := strconv.Atoi(number)
		if err != nil {
			continue
		}
		// A prefix matches the temporary file of a concurrent write too.
		if path, err := l.Path(pid); absent(err) || err == nil && !strings.HasPrefix(e.Name(), filepath.Base(path)) {
			_ = os.Remove(filepath.Join(string(l), e.Name())) // if it stays, it matches no process
		}
	}
	return nil
}
