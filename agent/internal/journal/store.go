package journal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// A Store keeps the journal's files for as long as the host is up. Names are as in package fs.
type Store interface {
	fs.FS
	// Write replaces a file atomically.
	Write(name string, content []byte) error
	// Remove may be repeated.
	Remove(name string) error
}

// Open locks a state directory until unlock is called. It fails while another agent uses the directory.
func Open(dir string) (j *Journal, unlock func() error, err error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, nil, err
	}
	for _, sub := range []string{Sessions, Inspections, streams} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return nil, nil, fmt.Errorf("creating the journal: %w", err)
		}
	}
	lock, err := os.OpenFile(filepath.Join(dir, "agent.lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, nil, fmt.Errorf("locking the journal: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		lock.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, nil, fmt.Errorf("another agent is using the journal in %s: give each agent its own state_dir", dir)
		}
		return nil, nil, fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	return &Journal{Store: directory{os.DirFS(dir), dir}, Boot: strings.TrimSpace(string(boot)), dir: dir}, lock.Close, nil
}

// A directory is the Store of a real host.
type directory struct {
	fs.FS
	path string
}

func (d directory) Write(name string, content []byte) error {
	return atomicfile.WriteUnsynced(filepath.Join(d.path, name), content, 0o600)
}

func (d directory) Remove(name string) error {
	if err := os.Remove(filepath.Join(d.path, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
