package lab

import (
	"fmt"
	"os"
	"path/filepath"
)

// diskLink is the symbolic link in a lab's directory that leads to its storage on a real disk.
const diskLink = "disk"

func diskName(id string) string { return "pagurus-disk-" + id }

// makeDisk creates the directories that the hosts mount on /srv/local.
func (l *Lab) makeDisk(parent string) error {
	if parent == "" {
		return nil
	}
	dir, err := filepath.Abs(filepath.Join(parent, diskName(l.plan.ID)))
	if err == nil {
		err = os.Mkdir(dir, 0o700)
	}
	if err == nil {
		err = os.Symlink(dir, l.plan.file(diskLink))
	}
	for i := 0; err == nil && i < len(l.plan.Hosts); i++ {
		err = os.Mkdir(filepath.Join(dir, l.plan.Hosts[i].Name), 0o755)
	}
	if err != nil {
		return fmt.Errorf("creating the hosts' local storage: %w", err)
	}
	return nil
}

// diskOf returns a host's directory on the disk, that of all hosts if host is empty, or "" if the lab has none.
func diskOf(id, host string) string {
	dir, err := os.Readlink(filepath.Join(directory(id), diskLink))
	if err != nil || filepath.Base(dir) != diskName(id) {
		return ""
	}
	return filepath.Join(dir, host)
}
