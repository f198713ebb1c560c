package source

import (
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/dovecot"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/sqlite"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// findMailLogs adds Dovecot's records in a frozen process to the databases. Its sessions are small enough to be searched in the freeze.
func (m *Migration) findMailLogs(process int, scanned func()) error {
	state := &m.image.Processes[process]
	if !m.dump.Rekeys || !slices.ContainsFunc(state.Descriptors, func(d image.Descriptor) bool { return dovecot.IsLog(m.image.Files[d.File].Path) }) {
		return nil
	}
	scanned()
	owner, mappings := m.mappingsOf(m.image, m.processes[process], state)
	pages, err := m.memory.Populated(owner, mappings)
	if err != nil {
		return err
	}
	files, _ := regularFiles(m.image, state)
	for _, f := range slices.DeleteFunc(files, func(f sqlite.File) bool { return !dovecot.IsLog(f.Path) }) {
		if f.HeldByThread(sqlite.Process{Memory: owner.Mem, Mappings: mappings}, state.Threads) {
			return fmt.Errorf("%w: Dovecot is inspecting %s", errTryLonger, f.Path)
		}
		for _, at := range dovecot.Records(owner.Mem, pages, dovecot.Key(f.Device, f.Inode), f.FDs) {
			m.databases.found = append(m.databases.found, wire.Database{
				Process: process, FD: f.FDs[0], Path: []byte(f.Path), Device: f.Device, Inode: f.Inode, Record: at, Dovecot: true,
			})
		}
	}
	return nil
}
