package kstate

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A FileReader reads the descriptor table of a stopped process in one pass. A nil reader, as on a kernel
// without BTF, knows of no descriptor. It may be used from any goroutine.
type FileReader struct{ prober *prober }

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
}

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
	fileName
	fileCount
	fileEventFlags
	fileHashed
)

// NewFileReader loads the BPF program.
func NewFileReader() (*FileReader, error) {
	p, err := loadFileProber()
	if err != nil {
		return nil, fmt.Errorf("loading the BPF file iterator: %w", err)
	}
	return &FileReader{p}, nil
}

func loadFileProber() (*prober, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	embedded, err := fieldOffset(types, "mount", "mnt") // f_path.mnt points into struct mount
	if err != nil {
		return nil, err
	}
	return newProber("task_file", []probe{
		{path: pathFile},
		{path: pathCloExec},
		{path: "file.f_flags"},
		{path: "file.f_pos"},
		{path: "file.f_path.mnt>mount.mnt_id", skip: -int(embedded)},
		{path: "file.f_inode>inode.i_ino"},
		{path: "file.f_inode>inode.i_mode"},
		{path: "file.f_inode>inode.i_uid"},
		{path: "file.f_inode>inode.i_gid"},
		{path: "file.f_inode>inode.i_sb>super_block.s_magic"},
		{path: "file.f_inode>inode.i_write_hint"},
		{path: "file.f_inode>inode.i_flctx"},
		{path: "file.f_owner.pid|file.f_owner"}, // a pointer since Linux 6.12
		{path: "file.f_owner.signum", optional: true},
		{path: "file.f_path.dentry>dentry.d_name.name>*"},
		{path: "file.private_data>eventfd_ctx.count"},
		{path: "file.private_data>eventfd_ctx.flags"},
		{path: "file.f_path.dentry>dentry.d_hash.pprev"},
	})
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
		if f.FileSystem == unix.ANON_INODE_FS_MAGIC && string(r[8*fileName:8*fileCount]) == "[eventfd" {
			f.IsEvent, f.Count, f.Semaphore = true, r.word(fileCount), r.word(fileEventFlags)&unix.EFD_SEMAPHORE != 0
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
