package kstate

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A FileReader reads the descriptor table of a stopped process in one pass. A nil reader, as on a kernel
// without BTF, knows of no descriptor. It may be used from any goroutine.
type FileReader struct {
	prober  *prober
	mounted uint64 // see mountedMask
}

// A File is a descriptor as a FileReader sees it.
type File struct {
	FD int
	// Address identifies the open file description while the process stays stopped.
	Address        uint64
	Flags          int  // as in fdinfo, with O_CLOEXEC
	CloExec        bool // of the descriptor; the file itself may have O_CLOEXEC too
	Position       int64
	MountID        int
	Inode          uint64
	Type           uint32 // S_IF*
	Mode, UID, GID uint32
	FileSystem     int64 // its magic number
	WriteHint      uint64
	// Plain says that it has no owner or signal (F_SETOWN, F_SETSIG), and that its inode has never had a lock or lease.
	Plain bool

	// Unlinked says that the name by which it was opened is gone, or that it has never had one.
	Unlinked bool

	IsEvent   bool // an eventfd
	Count     uint64
	Semaphore bool

	Entry *Entry // of a regular file, unless its name is long or something is mounted on it
	Pipe  Pipe   // of an unnamed pipe
}

// An Entry is the directory entry by which a file is open, with the attributes of its inode that [File] lacks.
type Entry struct {
	Name                        string
	Parent                      uint64 // the directory's inode
	Links                       uint64
	Size                        int64
	Accessed, Modified, Changed unix.Timespec
}

// A Pipe is the state that the ends of a pipe share.
type Pipe struct {
	Readers, Writers uint32 // open file descriptions
	Slots            uint32 // its capacity in pages
	Empty            bool
}

// nameWords is the room for a file's name in a record.
const nameWords = 10

const (
	fileFD = iota
	fileAddress
	fileCloExec
	fileFlags
	filePosition
	fileMount
	fileInode
	fileMode
	fileUID
	fileGID
	fileMagic
	fileWriteHint
	fileLocks
	fileOwner
	fileSignal
	fileHashed
	fileEntryFlags
	fileParent
	fileLinks
	fileSize
	fileAccessed
	_ // each time is followed by its nanoseconds
	fileModified
	_
	fileChanged
	_
	fileReaders
	fileWriters
	fileSlots
	fileHead
	fileTail
	fileCount
	fileEventFlags
	fileName
)

// NewFileReader loads the BPF program.
func NewFileReader() (*FileReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	p, err := loadFileProber(types)
	if err != nil {
		return nil, fmt.Errorf("loading the BPF file iterator: %w", err)
	}
	return &FileReader{p, mountedMask(types)}, nil
}

// mountedMask returns bits of d_flags that include DCACHE_MOUNTED (include/linux/dcache.h).
func mountedMask(types *btf.Spec) uint64 {
	if flags := new(btf.Enum); types.TypeByName("dentry_flags", &flags) == nil {
		for _, v := range flags.Values {
			if v.Name == "DCACHE_MOUNTED" {
				return v.Value
			}
		}
	}
	return 1<<15 | 1<<16 // the values that it has had as a macro
}

func loadFileProber(types *btf.Spec) (*prober, error) {
	embedded, err := fieldOffset(types, "mount", "mnt") // f_path.mnt points into struct mount
	if err != nil {
		return nil, err
	}
	typed := func(prefix string) func(...string) probe {
		return func(spellings ...string) probe {
			return probe{path: prefix + strings.Join(spellings, "|"+prefix), typed: true}
		}
	}
	file, inode, dentry := typed("file."), typed("file.f_inode>inode."), typed("file.f_path.dentry>dentry.")
	timestamp := func(name, part string) probe { return inode(name+"_"+part, "__"+name+".tv_"+part, name+".tv_"+part) }
	pipe := func(member string) probe { return probe{path: "file.private_data>pipe_inode_info." + member} }
	return newProber("task_file", append([]probe{
		{path: pathFile},
		{path: pathCloExec},
		file("f_flags"),
		file("f_pos"),
		{path: "file.f_path.mnt>mount.mnt_id", skip: -int(embedded)},
		inode("i_ino"),
		inode("i_mode"),
		inode("i_uid"),
		inode("i_gid"),
		inode("i_sb>super_block.s_magic"),
		inode("i_write_hint"),
		inode("i_flctx"),
		file("f_owner.pid", "f_owner"), // a pointer since Linux 6.12
		{path: "file.f_owner.signum", optional: true},
		dentry("d_hash.pprev"),
		dentry("d_flags"),
		dentry("d_parent>dentry.d_inode>inode.i_ino"),
		inode("i_nlink"),
		inode("i_size"),
		timestamp("i_atime", "sec"), timestamp("i_atime", "nsec"),
		timestamp("i_mtime", "sec"), timestamp("i_mtime", "nsec"),
		timestamp("i_ctime", "sec"), timestamp("i_ctime", "nsec"),
		pipe("readers"), pipe("writers"), pipe("max_usage"), pipe("head"), pipe("tail"),
		{path: "file.private_data>eventfd_ctx.count"},
		{path: "file.private_data>eventfd_ctx.flags"},
	}, textProbes("file.f_path.dentry>dentry.d_name.name>*", nameWords)...))
}

// Close unloads the program.
func (r *FileReader) Close() error {
	if r == nil {
		return nil
	}
	return r.prober.program.Close()
}

// Files reads the descriptors of a process in ascending order.
func (r *FileReader) Files(p procfs.Process) (all []File, err error) {
	if r == nil {
		return nil, nil
	}
	mounted := r.mounted
	err = r.prober.each(p.PID, func(r record) bool {
		f := File{
			FD: int(r.word(fileFD)), Address: r.word(fileAddress), Flags: int(r.word(fileFlags)), Position: int64(r.word(filePosition)),
			MountID: int(r.word(fileMount)), Inode: r.word(fileInode), Type: uint32(r.word(fileMode)) & unix.S_IFMT,
			FileSystem: int64(r.word(fileMagic)), WriteHint: r.word(fileWriteHint),
			Mode: uint32(r.word(fileMode)), UID: uint32(r.word(fileUID)), GID: uint32(r.word(fileGID)),
			Unlinked: r.word(fileHashed) == 0, Plain: r.word(fileLocks)|r.word(fileOwner)|r.word(fileSignal) == 0,
		}
		if len(all) > 0 && f.FD <= all[len(all)-1].FD { // the table of another thread
			return false
		}
		if f.CloExec = r.word(fileCloExec)>>(f.FD%64)&1 != 0; f.CloExec {
			f.Flags |= unix.O_CLOEXEC
		}
		switch name, _, _ := bytes.Cut(r[8*fileName:], []byte{0}); {
		case f.FileSystem == unix.ANON_INODE_FS_MAGIC && string(name) == "[eventfd]":
			f.IsEvent, f.Count, f.Semaphore = true, r.word(fileCount), r.word(fileEventFlags)&unix.EFD_SEMAPHORE != 0
		case f.FileSystem == unix.PIPEFS_MAGIC:
			f.Pipe = Pipe{
				Readers: uint32(r.word(fileReaders)), Writers: uint32(r.word(fileWriters)), Slots: uint32(r.word(fileSlots)),
				Empty: r.word(fileHead) == r.word(fileTail),
			}
		case f.Type == unix.S_IFREG && !f.Unlinked && len(name) < 8*nameWords-1 && r.word(fileEntryFlags)&mounted == 0:
			f.Entry = &Entry{
				Name: string(name), Parent: r.word(fileParent), Links: r.word(fileLinks), Size: int64(r.word(fileSize)),
				Accessed: r.timestamp(fileAccessed), Modified: r.timestamp(fileModified), Changed: r.timestamp(fileChanged),
			}
		}
		if len(all) == cap(all) {
			all = slices.Grow(all, max(16, 2*len(all)))
		}
		all = append(all, f)
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("iterating over the descriptors of process %d: %w", p.PID, err)
	}
	return all, nil
}

// timestamp decodes two words as a time of an inode.
func (r record) timestamp(i int) unix.Timespec {
	const queried = 1 << 31 // I_CTIME_QUERIED, include/linux/fs.h
	return unix.Timespec{Sec: int64(r.word(i)), Nsec: int64(r.word(i+1) &^ queried)}
}
