package sqlite

import (
	"bytes"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// The addresses of a process with one connection.
const (
	codeAt, vfsAt, nameAt, methodsAt, pathAt = 0x1000, 0x2100, 0x2400, 0x2500, 0x2600
	fileAt, recordAt, unusedAt, stackAt      = 0x3100, 0x3400, 0x3500, 0x3800
)

type words map[uint64]uint64

func process(changes words) Process {
	memory := make([]byte, 0x4000)
	copy(memory[nameAt:], "unix")
	copy(memory[pathAt:], "/db")
	for _, some := range []words{{
		vfsAt: 120<<32 | 3, vfsAt + vfsPathname: 512, vfsAt + vfsNext: 1, vfsAt + vfsName: nameAt, vfsAt + vfsOpen: codeAt, methodsAt: 3,
		fileAt: methodsAt, fileAt + fileVFS: vfsAt, fileAt + fileRecord: recordAt, fileAt + fileFD: 3, fileAt + filePath: pathAt,
		recordAt: 7, recordAt + 8: 42, recordAt + 48: 1, unusedAt: 4,
	}, changes} {
		for at, word := range some {
			le.PutUint64(memory[at:], word)
		}
	}
	mapping := func(at uint64, prot int, backing image.Backing) image.Mapping {
		return image.Mapping{AddressRange: image.AddressRange{Start: at, End: at + 0x1000}, Prot: prot, Backing: backing}
	}
	return Process{bytes.NewReader(memory), []image.Mapping{
		mapping(0x1000, unix.PROT_EXEC, image.BackingFile), mapping(0x2000, unix.PROT_WRITE, image.BackingFile), mapping(0x3000, unix.PROT_WRITE, image.BackingAnonymous),
	}}
}

func TestExplain(t *testing.T) {
	const edit, refuse, ignore, reserved = "edit", "refuse", "ignore", 2<<32 | 3
	for name, c := range map[string]struct {
		changes              words
		second, encrypted    bool
		journal, inAnOperand bool
		want                 string
	}{
		"idle":                        {want: edit},
		"encrypted":                   {encrypted: true, want: edit},
		"before SQLite 3.25":          {changes: words{recordAt + 48: 0, recordAt + 24: 1}, want: edit},
		"deferred close":              {changes: words{recordAt + 40: unusedAt}, second: true, want: edit},
		"endless list":                {changes: words{recordAt + 40: unusedAt, unusedAt + 8: unusedAt}, second: true, want: refuse},
		"another descriptor":          {second: true, want: refuse},
		"another reference":           {changes: words{recordAt + 48: 2}, want: refuse},
		"other numbers":               {changes: words{recordAt + 8: 43}, want: refuse},
		"first open, without header":  {changes: words{fileAt: 0, fileAt + fileRecord: 0}, encrypted: true, want: refuse},
		"header without a connection": {changes: words{fileAt + fileVFS: 0}, want: refuse},
		"no database":                 {changes: words{fileAt + fileVFS: 0}, encrypted: true, want: ignore},
		"without locks":               {changes: words{fileAt + fileRecord: 0}, want: ignore},
		"locked":                      {changes: words{fileAt + fileFD: reserved}, want: edit},
		"stat on the stack":           {changes: words{fileAt + fileFD: reserved, stackAt + 16: 7, stackAt + 24: 42}, want: refuse},
		"inode in a register":         {changes: words{fileAt + fileFD: reserved}, inAnOperand: true, want: refuse},
		"locked in Go":                {changes: words{fileAt + fileFD: reserved, vfsAt + vfsOpen: nameAt}, want: refuse},
		"with a journal in Go":        {changes: words{fileAt + fileFD: reserved, vfsAt + vfsOpen: nameAt}, journal: true, want: edit},
	} {
		p, files := process(c.changes), []File{{Path: "/db", Device: 7, Inode: 42, FDs: []int{3}, Header: !c.encrypted}}
		if c.second {
			files[0].FDs = []int{3, 4}
		}
		if c.journal {
			files = append(files, File{Path: "/db-journal", FDs: []int{5}})
		}
		registers := make([]byte, 27*8)
		if le.PutUint64(registers[19*8:], stackAt); c.inAnOperand {
			registers[0] = 42
		}
		var x Index
		x.Use(make(Libraries).Find(p))
		if x.Explain(p, nil, files) {
			t.Errorf("%s: the result is certain before any scan", name)
		}
		x.Scan(p, []image.AddressRange{p.Mappings[2].AddressRange})
		x.Explain(p, []image.Thread{{Registers: registers}}, files)
		if f := files[0]; (f.Record == recordAt) != (c.want == edit) || (f.Problem != "") != (c.want == refuse) {
			t.Errorf("%s: got %+v, want to %s it", name, f, c.want)
		}
	}
}

func TestFindNeedsAnInitializedSQLite(t *testing.T) {
	l := make(Libraries)
	for _, changes := range []words{{vfsAt + vfsName: 0}, {vfsAt + vfsName: pathAt}, {vfsAt + vfsNext: 0}} {
		if found := l.Find(process(changes)); found != nil {
			t.Errorf("%x: found %x", changes, found)
		}
	}
	if found := l.Find(process(nil)); !slices.Equal(found, []uint64{vfsAt}) {
		t.Errorf("found %x", found)
	}
}
