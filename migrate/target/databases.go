package target

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/dovecot"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/sqlite"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// rekeyDatabases gives SQLite's records in the skeleton the numbers that the files have on this host. Publishing a staged file keeps them.
func (s *Shell) rekeyDatabases(m *image.Image) error {
	for _, db := range s.databases {
		if db.Process < 0 || db.Process >= len(m.Processes) {
			return errors.New("the source sent a database of an unknown process")
		}
		var st unix.Stat_t
		pid, path := m.Processes[db.Process].PID, string(db.Path)
		if err := unix.Stat(procfs.Process{PID: pid}.Path(fmt.Sprint("fd/", db.FD)), &st); err != nil {
			return fmt.Errorf("inspecting the SQLite database %s: %w", path, err)
		}
		var note string
		switch {
		case st.Dev == db.Device && st.Ino == db.Inode:
		case db.Problem != "":
			var found kind.Findings
			if file.RefuseSQLite(&found, s.config.Options.Consent(), path, db.Problem); len(found.Blockers) > 0 {
				return errors.New(found.Blockers[0].String())
			}
			note = found.Warnings[0].Detail
		case db.Dovecot:
			if err := replaceBytes(pid, db.Record, dovecot.Key(db.Device, db.Inode), dovecot.Key(st.Dev, st.Ino)); err != nil {
				return fmt.Errorf("updating Dovecot's record of %s in process %d: %w", path, pid, err)
			}
		default:
			if err := replaceBytes(pid, db.Record, sqlite.Key(db.Device, db.Inode), sqlite.Key(st.Dev, st.Ino)); err != nil {
				return fmt.Errorf("updating SQLite's record of %s in process %d: %w", path, pid, err)
			}
			if !slices.ContainsFunc(s.config.Inventory.Files, func(f image.File) bool { return f.Path == path && f.Identity != nil && f.Identity.ByNumber }) {
				note = file.Rekeyed(path) // preflight has announced the others
			}
		}
		if note != "" && !slices.Contains(s.plan.Notes, note) {
			s.plan.Notes = append(s.plan.Notes, note)
		}
	}
	return nil
}

// replaceBytes writes only where the process itself could, and only over the expected content.
func replaceBytes(pid int, at uint64, old, replacement []byte) error {
	found := make([]byte, len(old))
	local, remote := []unix.Iovec{{Base: &found[0]}}, []unix.RemoteIovec{{Base: uintptr(at), Len: len(old)}}
	local[0].SetLen(len(old))
	if _, err := unix.ProcessVMReadv(pid, local, remote, 0); err != nil || bytes.Equal(found, replacement) { // processes can share their memory
		return err
	}
	if !bytes.Equal(found, old) {
		return errors.New("it differs from the source's")
	}
	copy(found, replacement)
	if n, err := unix.ProcessVMWritev(pid, local, remote, 0); err != nil || n != len(old) {
		return cmp.Or(err, io.ErrShortWrite)
	}
	return nil
}
