package source

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/sqlite"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// databases is the search for the file identities that SQLite has stored in the tree's memory. The destination edits its copy.
type databases struct {
	libraries sqlite.Libraries
	indexes   map[*tracee.Process]*sqlite.Index
	found     []wire.Database // in the freeze
}

// A busy database fails a good part of all attempts at the freeze, so errTryLonger allows more of them.
const longerTries = 12

var errTryLonger = fmt.Errorf("%w", kind.ErrTryAgain)

func (d *databases) sqliteOf(p *tracee.Process, mappings []image.Mapping) (sqlite.Process, []uint64) {
	if d.libraries == nil {
		d.libraries, d.indexes = make(sqlite.Libraries), make(map[*tracee.Process]*sqlite.Index)
	}
	space := sqlite.Process{Memory: p.Mem, Mappings: mappings}
	return space, d.libraries.Find(space)
}

// indexOf returns nil for a process without SQLite. whole says that all its memory has just been scanned.
func (m *Migration) indexOf(p *tracee.Process, mappings []image.Mapping) (x *sqlite.Index, space sqlite.Process, whole bool, err error) {
	space, vfs := m.databases.sqliteOf(p, mappings)
	if vfs == nil {
		delete(m.databases.indexes, p)
		return nil, space, false, nil
	}
	x = cmp.Or(m.databases.indexes[p], new(sqlite.Index))
	if m.databases.indexes[p] = x; !x.Use(vfs) {
		return x, space, false, nil
	}
	pages, err := m.memory.Populated(p, mappings)
	x.Scan(space, pages)
	return x, space, true, err
}

// scanDatabases searches the pages of a round.
func (m *Migration) scanDatabases(s *precopy.Survey) error {
	for _, p := range m.processes {
		if state := p.State(s.Layout); state != nil && state.Space != 0 && !m.config.Checkpoint {
			x, space, whole, err := m.indexOf(p, state.Mappings)
			if err != nil && !p.HasEnded() {
				return err
			} else if x != nil && !whole {
				x.Scan(space, s.Addresses(state.Space))
			}
		}
	}
	return nil
}

// regularFiles groups the descriptors of a process by file. SQLite opens none for writing alone.
func regularFiles(img *image.Image, p *image.Process) (files []sqlite.File, described []*image.File) {
	known := make(map[kind.FileID]int)
	for _, d := range p.Descriptors {
		f := &img.Files[d.File]
		if f.Kind != image.FileRegular || f.Identity == nil || f.Flags&unix.O_ACCMODE == unix.O_WRONLY {
			continue
		}
		id := kind.FileID{Device: f.Identity.Device, Inode: f.Identity.Inode}
		if _, ok := known[id]; !ok {
			known[id], files, described = len(files), append(files, sqlite.File{Path: f.Path, Device: id.Device, Inode: id.Inode}), append(described, f)
		}
		own := &files[known[id]]
		own.FDs, own.Written, own.Header = append(own.FDs, d.FD), own.Written || f.Identity.Written, own.Header || f.Identity.ByNumber
	}
	return files, described
}

// mappingsOf returns the owner of a process's address space, and its mappings.
func (m *Migration) mappingsOf(img *image.Image, p *tracee.Process, state *image.Process) (*tracee.Process, []image.Mapping) {
	owner := m.processes.OwnerOf(p)
	if owner == p {
		return p, state.Memory.Mappings
	}
	return owner, kind.MemberOf(img, owner.PID).Memory.Mappings
}

func hasHeader(img *image.Image, p *image.Process) bool {
	return slices.ContainsFunc(p.Descriptors, func(d image.Descriptor) bool { id := img.Files[d.File].Identity; return id != nil && id.ByNumber })
}

// foreignDatabases lists the databases of an inventory that a process without SQLite writes to.
func (m *Migration) foreignDatabases(inventory *image.Image) (paths []string) {
	for _, p := range m.processes {
		state := kind.MemberOf(inventory, p.PID)
		if state == nil || !hasHeader(inventory, state) {
			continue
		}
		if _, vfs := m.databases.sqliteOf(m.mappingsOf(inventory, p, state)); vfs == nil && !p.HasEnded() {
			files, _ := regularFiles(inventory, state)
			for _, f := range slices.DeleteFunc(files, func(f sqlite.File) bool { return !f.Header }) {
				paths = append(paths, f.Path)
			}
		}
	}
	return paths
}

// findDatabases explains the databases of the frozen tree. scanned waits for scanAhead.
func (f *freeze) findDatabases(ctx context.Context, scanned func()) error {
	if f.databases.found = nil; f.config.Checkpoint {
		return nil
	}
	for i, p := range f.processes {
		if err := f.findMailLogs(i, scanned); err != nil {
			return err
		}
		state := &f.image.Processes[i]
		owner, mappings := f.mappingsOf(f.image, p, state)
		if _, vfs := f.databases.sqliteOf(owner, mappings); vfs == nil && !hasHeader(f.image, state) {
			continue
		}
		scanned()
		files, described := regularFiles(f.image, state)
		if err := f.explain(ctx, owner, mappings, state.Threads, files); err != nil {
			return fmt.Errorf("searching process %d for SQLite databases: %w", p.PID, err)
		}
		for j, db := range files {
			if err := f.noteDatabase(i, db, described[j]); err != nil {
				return err
			}
		}
	}
	return f.blocked()
}

func (m *Migration) explain(ctx context.Context, p *tracee.Process, mappings []image.Mapping, threads []image.Thread, files []sqlite.File) error {
	if len(files) == 0 {
		return nil
	}
	x, space, whole, err := m.indexOf(p, mappings)
	if x == nil || err != nil {
		for i := range files {
			if files[i].Header {
				files[i].Problem = sqlite.ProblemForeign
			}
		}
		return err
	}
	if x.Explain(space, threads, files) || whole {
		return nil
	}
	pages, err := m.memory.Written(ctx, p, mappings)
	x.Scan(space, pages)
	x.Explain(space, threads, files)
	return err
}

// noteDatabase leaves it to the destination to refuse a problem, because the numbers may stay the same on shared storage.
func (f *freeze) noteDatabase(process int, db sqlite.File, described *image.File) error {
	copied := described.Carried || f.dump.Borrowed != nil && f.dump.Borrowed(db.Path)
	switch {
	case db.Record == 0 && (db.Problem == "" || !db.Written):
	case !f.dump.Rekeys:
		if copied && db.Written {
			file.RefuseSQLite(f.dump.Findings, f.dump.Consent, db.Path, file.ProblemRelease)
		}
	case db.Problem != "" && db.Problem != sqlite.ProblemForeign && f.try < longerTries && (copied || !fhs.IsLocal(described.Identity.FSType)):
		return fmt.Errorf("%w: the SQLite database %s is busy", errTryLonger, db.Path)
	default:
		f.databases.found = append(f.databases.found, wire.Database{
			Process: process, FD: db.FDs[0], Path: []byte(db.Path), Device: db.Device, Inode: db.Inode, Record: db.Record, Problem: db.Problem,
		})
	}
	return nil
}

func (f *freeze) sendDatabases(ctx context.Context) error {
	if len(f.databases.found) == 0 {
		return nil
	}
	payload, err := wire.EncodeDatabases(f.databases.found)
	if err != nil {
		return err
	}
	return f.stream.sender.Message(ctx, wire.KindDatabases, payload)
}

// pagesOf returns the pages that the destination edits in a process.
func (d *databases) pagesOf(process int) (pages []image.AddressRange) {
	for _, db := range d.found {
		if db.Process == process && db.Record != 0 {
			pages = append(pages, image.AddressRange{Start: db.Record &^ (image.PageSize - 1), End: (db.Record+15)&^(image.PageSize-1) + image.PageSize})
		}
	}
	return pages
}
