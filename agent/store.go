package agent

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
	// Write replaces a file, so that it is the old one or the new one whenever the agent dies.
	Write(name string, content []byte) error
	// Remove may be repeated.
	Remove(name string) error
}

// A directory is the store of a real host. Nothing in it is synced: what the journal undoes dies with the boot.
type directory struct {
	fs.FS
	path string
}

// openJournal takes the state directory over. It fails while another agent has it.
func openJournal(path string) (*journal, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, err
	}
	for _, dir := range []string{sessionsDir, inspectionsDir, streamsDir} {
		if err := os.MkdirAll(filepath.Join(path, dir), 0o700); err != nil {
			return nil, fmt.Errorf("creating the journal: %w", err)
		}
	}
	lock, err := os.OpenFile(filepath.Join(path, "agent.lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("locking the journal: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		lock.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("another agent is using the journal in %s: give each agent its own state_dir", path)
		}
		return nil, fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	return &journal{store: directory{os.DirFS(path), path}, where: path, boot: strings.TrimSpace(string(boot)), close: lock.Close}, nil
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
