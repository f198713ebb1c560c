package sqlite

import (
	"bytes"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A File is a regular file that a frozen process has open.
type File struct {
	Path          string
	Device, Inode uint64
	FDs           []int // sorted
	Written       bool
	Header        bool // it is written, and begins like a database

	// Explain sets these. A file that is no database has neither.
	Record  uint64 // the address of its numbers
	Problem string
}

// Key returns the 16 bytes with which a record begins, as does a struct stat.
func Key(device, inode uint64) []byte { return le.AppendUint64(le.AppendUint64(nil, device), inode) }

// Offsets in unixFile.
const fileMethods, fileVFS, fileRecord, fileFD, fileLock, filePath, fileBytes = 0, 8, 16, 24, 28, 56, 64

// layouts has the offsets of nRef and pUnused in a record, from SQLite 3.25 on and before it.
var layouts = []struct{ references, unused uint64 }{{48, 40}, {24, 48}}

// The problems of a File.
const (
	ProblemForeign = "the process has it open without a build of SQLite that Pagurus knows"
	problemPartial = "it is being opened or closed, or the process also has it open outside SQLite"
	problemWriting = "a transaction has locked it and has no journal file"
)

// A connection is a unixFile.
type connection struct {
	fd          int
	vfs, record uint64 // the record is 0 for a journal, and for a database that is opened without locks
	complete    bool
	reserved    bool // it holds a RESERVED lock or a higher one
}

// connections reads the unixFiles, by descriptor. Closing one fills it with zeros.
func (x *Index) connections(p Process) map[int][]connection {
	const reservedLock = 2
	all := make(map[int][]connection)
	for at := range x.files {
		raw := p.read(at, fileBytes)
		methods, fd := le.Uint64(raw[fileMethods:]), le.Uint32(raw[fileFD:])
		c := connection{int(fd), le.Uint64(raw[fileVFS:]), le.Uint64(raw[fileRecord:]), methods != 0, raw[fileLock] >= reservedLock}
		if slices.Contains(x.vfs, c.vfs) && fd < 1<<24 && (methods == 0 || p.int(methods)-1 < 3) && p.read(le.Uint64(raw[filePath:]), 1)[0] == '/' {
			all[c.fd] = append(all[c.fd], c)
		}
	}
	return all
}

// Explain finds the record or the problem of each database among all files of a process.
// It reports whether the result holds whatever the pages have that were not scanned.
func (x *Index) Explain(p Process, threads []image.Thread, files []File) (certain bool) {
	byFD, certain := x.connections(p), true
	has := func(path string) bool { return slices.ContainsFunc(files, func(f File) bool { return f.Path == path }) }
	for i := range files {
		f := &files[i]
		var own []connection
		for _, fd := range f.FDs {
			own = append(own, byFD[fd]...)
		}
		f.Record, f.Problem = f.account(p, own)
		database, isIndex := strings.CutSuffix(f.Path, "-shm")
		certain = certain && f.Problem == "" && (len(own) > 0 || isIndex && has(database))
		// Before it opens a journal, a writer compares the record with a fresh stat (fileHasMoved).
		writer := slices.IndexFunc(own, func(c connection) bool { return c.reserved })
		if f.Record != 0 && writer >= 0 && !has(f.Path+"-journal") && !has(f.Path+"-wal") && f.mayBeCompared(p, own[writer].vfs, threads) {
			f.Record, f.Problem = 0, problemWriting
		}
	}
	return certain
}

// account returns the record whose connections and deferred closes are exactly the file's descriptors.
func (f *File) account(p Process, own []connection) (record uint64, problem string) {
	var fds []int
	var references uint32
	for _, c := range own {
		if fds = append(fds, c.fd); !c.complete || c.record != 0 && record != 0 && c.record != record {
			return 0, problemPartial
		} else if c.record != 0 {
			record, references = c.record, references+1
		}
	}
	if record == 0 {
		if f.Header && !slices.Equal(fds, f.FDs) {
			return 0, problemPartial
		}
		return 0, ""
	}
	if !bytes.Equal(p.read(record, 16), Key(f.Device, f.Inode)) {
		return 0, "SQLite knows it by other numbers than it has"
	}
	for _, l := range layouts {
		all := slices.Clone(fds)
		for unused := p.word(record + l.unused); unused != 0 && len(all) <= len(f.FDs); unused = p.word(unused + 8) {
			all = append(all, int(p.int(unused)))
		}
		if slices.Sort(all); p.int(record+l.references) == references && slices.Equal(all, f.FDs) {
			return record, ""
		}
	}
	return 0, problemPartial
}

// mayBeCompared reports whether a thread may hold the result of a stat call. In the Go translation, whose
// function pointers lead to data, any goroutine may.
func (f *File) mayBeCompared(p Process, vfs uint64, threads []image.Thread) bool {
	if code := (&image.Memory{Mappings: p.Mappings}).At(p.word(vfs + vfsOpen)); code == nil || code.Prot&unix.PROT_EXEC == 0 {
		return true
	}
	return f.HeldByThread(p, threads)
}

// HeldByThread reports whether a running thread has the file's numbers in a register or in its innermost frames.
func (f *File) HeldByThread(p Process, threads []image.Thread) bool {
	const generalRegisters, stackPointer, frameBytes = 15, 19, 1024 // struct user_regs_struct
	for i := range threads {
		if threads[i].Call != nil { // it waits in a system call
			continue
		}
		register := func(n int) uint64 { return le.Uint64(threads[i].Registers[8*n:]) }
		for n := range generalRegisters {
			if register(n) == f.Inode {
				return true
			}
		}
		if bytes.Contains(p.read(register(stackPointer), frameBytes), Key(f.Device, f.Inode)) {
			return true
		}
	}
	return false
}
