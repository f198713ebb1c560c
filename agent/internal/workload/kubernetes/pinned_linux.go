package kubernetes

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// A container that mounts one file of a ConfigMap or Secret by subPath keeps that inode until it restarts. The kubelet writes each
// update to a new file. The replacement gets the same two versions.

// pin adds such a file to the member's Pinned.
func (v volumeMount) pin(m *sandbox.Member) error {
	info, err := os.Stat(v.Source)
	if err != nil || !info.Mode().IsRegular() || v.kind != configMapPlugin && v.kind != secretPlugin {
		return err
	}
	if m.Pinned == nil {
		m.Pinned = make(map[string][]byte)
	}
	m.Pinned[v.Destination], err = os.ReadFile(v.Source)
	return err
}

// restorePinned gives a placeholder's files the content that they have in the source.
func (t *task) restorePinned(wanted, current map[string][]byte) error {
	mounts, err := t.volumeMounts(nil)
	for _, v := range mounts {
		old, pinned := wanted[v.Destination]
		if now, isFile := current[v.Destination]; !pinned || !isFile || bytes.Equal(old, now) {
			continue
		}
		err := v.unlinkFromVolume(current[v.Destination])
		if err == nil {
			err = os.WriteFile(v.Source, old, 0)
		}
		if err != nil {
			return fmt.Errorf("restoring the content of %s in container %s: %w", v.Destination, t.name(), err)
		}
	}
	return err
}

// unlinkFromVolume replaces the mounted file in its volume by a copy.
func (v volumeMount) unlinkFromVolume(content []byte) error {
	var st unix.Stat_t
	if err := unix.Stat(v.Source, &st); err != nil || st.Nlink == 0 {
		return err
	}
	subpath, err := v.subpath()
	if err != nil {
		return err
	}
	spare := filepath.Join(v.dir, "..pagurus")
	if err := cmp.Or(os.WriteFile(spare, content, 0o600), os.Chown(spare, int(st.Uid), int(st.Gid)), unix.Chmod(spare, st.Mode)); err != nil {
		return err
	}
	return os.Rename(spare, filepath.Join(v.dir, subpath))
}
