package mm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sort"
	"structs"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/parasite"
)

// CheckMemory compares what the tree holds with what the destination has.
func CheckMemory(c *kind.Check) {
	memory, err := procfs.ReadMeminfo()
	if err != nil {
		c.Block(migrate.CodeMemory, "make /proc/meminfo readable by the destination agent", "%v", err)
		return
	}
	if !c.Frozen {
		file.CheckHugePages(c)
	}
	var needed uint64
	for i := range c.Image.Processes {
		needed += c.Image.Processes[i].Memory.Resident
	}
	for i := range c.Image.Objects {
		o := &c.Image.Objects[i]
		if o.Kind == image.ObjectSegment && !c.Frozen {
			ipc.CheckSegment(c, o)
		}
		if !c.Frozen {
			file.CheckSeals(c, o)
			file.CheckAttributes(c, o)
		}
		if o.Kind == image.ObjectDeletedFile {
			if dir := stage.NearestDirectory(o.Name); !file.InMemory(dir) {
				checkDisk(c, o, dir)
				continue
			}
		}
		if o.HugePage == 0 {
			needed += o.Held
		}
	}
	if available := memory.Available; needed > available {
		c.Block(migrate.CodeMemory, "free memory on the destination, or choose another host", "the process needs %d MiB, but the destination has %d MiB available", needed>>20, available>>20)
	}
}

// checkDisk compares what a deleted file holds with what is left where it will be.
func checkDisk(c *kind.Check, o *image.Object, dir string) {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil {
		return // that it is not there is reported where the file would be made
	}
	if left := fs.Bavail * uint64(fs.Bsize); o.Held > left {
		c.Block(migrate.CodeMemory, "free disk space on the destination, or choose another host", "the deleted file %s needs %d MiB, but the destination has %d MiB free in %s", o.Name, o.Held>>20, left>>20, dir)
	}
}

// mmMapABI is struct prctl_mm_map (include/uapi/linux/prctl.h).
type mmMapABI struct {
	_        structs.HostLayout
	marks    [11]uint64
	auxv     uint64
	auxvSize uint32
	exeFD    uint32
}

const (
	prSetMM    = 35
	prSetMMMap = 14
)

// restoreMarks sets the marks, the auxiliary vector and the link to the program.
func restoreMarks(r *kind.ProcessRestore) error {
	m := &r.Process.Memory
	exe := ^uintptr(0)
	if m.Exe != image.None {
		own, err := sharedProgram(r, m.Exe)
		if err != nil {
			return err
		}
		if exe, err = r.Lend(own); err != nil {
			return err
		}
	}
	k := &m.Marks
	r.Queue().Add(func(b *parasite.Batch) {
		abi := mmMapABI{
			marks: [11]uint64{
				k.StartCode, k.EndCode, k.StartData, k.EndData, k.StartBrk, k.Brk,
				k.StartStack, k.ArgStart, k.ArgEnd, k.EnvStart, k.EnvEnd,
			},
			auxv: uint64(b.Bytes(m.Auxv)), auxvSize: uint32(len(m.Auxv)), exeFD: uint32(exe),
		}
		b.Call(unix.SYS_PRCTL, prSetMM, prSetMMMap, parasite.Struct(b, &abi), unsafe.Sizeof(abi), 0)
		if m.Exe != image.None {
			b.Call(unix.SYS_CLOSE, exe)
		}
	})
	return nil
}

// openPrograms holds the agent's descriptors of the executables.
type openPrograms struct{ fds map[programKey]int }

type programKey struct {
	file   image.Index
	mounts kind.Namespace
}

func (p *openPrograms) Release() []int { return kind.Drain(p.fds) }

var programsOf = kind.PerRestore(func() *openPrograms { return &openPrograms{make(map[programKey]int)} })

// sharedProgram opens an executable once for all processes that run it. The restore owns the descriptor.
func sharedProgram(r *kind.ProcessRestore, index image.Index) (int, error) {
	r.Serial.Lock()
	defer r.Serial.Unlock()
	key := programKey{index, r.Namespace.For(r.Process.PID)}
	if fd, ok := programsOf(r).fds[key]; ok {
		return fd, nil
	}
	fd, err := openProgram(r, &r.Image.Files[index])
	if err == nil {
		programsOf(r).fds[key] = fd
	}
	return fd, err
}

func openProgram(r *kind.ProcessRestore, f *image.File) (int, error) {
	if f.Kind == image.FileObject {
		return file.ObjectFile.Open(r.TreeRestore, f)
	}
	return file.OpenNamedIn(r.TreeRestore, r.Namespace.For(r.Process.PID), f, unix.O_RDONLY)
}

// Protection handles what is done to mappings when their content is in its place:
// guard pages, advice, names, locks, the protection itself, seals.
var Protection = kind.Process{
	Name:  "protection",
	Check: checkFeatures,
	Restore: func(r *kind.ProcessRestore) error {
		s := r.Queue()
		m := &r.Process.Memory
		for _, g := range m.Guards {
			s.Call(unix.SYS_MADVISE, uintptr(g.Start), uintptr(g.Bytes()), madvGuardInstall)
		}
		for i := range m.Mappings {
			restoreAdvice(s, &m.Mappings[i])
		}
		if err := restoreNames(r); err != nil {
			return err
		}
		if err := restoreMemoryLocks(r); err != nil {
			return err
		}
		for i := range m.Mappings {
			switch p := &m.Mappings[i]; {
			case p.Backing == image.BackingKernel:
			case m.Keys&(1<<p.Key) != 0:
				s.Call(unix.SYS_PKEY_MPROTECT, uintptr(p.Start), uintptr(p.Bytes()), uintptr(p.Prot), uintptr(p.Key))
			case hasProtection(r, p):
			default:
				s.Call(unix.SYS_MPROTECT, uintptr(p.Start), uintptr(p.Bytes()), uintptr(p.Prot))
			}
		}
		for i := range m.Mappings {
			if p := &m.Mappings[i]; p.Flags&image.FlagSealed != 0 && p.Backing != image.BackingKernel {
				s.Call(sysMseal, uintptr(p.Start), uintptr(p.Bytes()), 0)
			}
		}
		return nil
	},
}

// IsPrivateFile reports whether a mapping is a private one of a named file, in small pages.
func IsPrivateFile(m *image.Mapping) bool {
	return m.Backing == image.BackingFile && m.Private() && m.HugePage == 0
}

// hasProtection reports whether the skeleton has a mapping with its final protection already.
func hasProtection(r *kind.ProcessRestore, m *image.Mapping) bool {
	protected, known := r.Prestaged.Protected[r.Process.PID]
	if !known || !m.Plain() && !IsPrivateFile(m) {
		return false
	}
	at := sort.Search(len(protected), func(i int) bool { return protected[i].End > m.Start })
	if at < len(protected) && protected[at].Start < m.End {
		return protected[at].AddressRange == m.AddressRange && protected[at].Prot == m.Prot
	}
	return m.Prot == ShellProtection(m)
}

// Numbers that x/sys/unix lacks.
const (
	madvGuardInstall = 102 // include/uapi/asm-generic/mman-common.h, Linux 6.13
	sysMseal         = 462 // arch/x86/entry/syscalls/syscall_64.tbl, Linux 6.10
	prSetVMA         = 0x53564d41
	prSetVMAAnonName = 0
)

// knowsDroppable reports a kernel that has such memory (Linux 6.11).
var knowsDroppable = sync.OnceValue(func() bool {
	some, err := unix.Mmap(-1, 0, image.PageSize, unix.PROT_READ, unix.MAP_DROPPABLE|unix.MAP_ANONYMOUS)
	return err == nil && unix.Munmap(some) == nil
})

// ShellProtection is how a mapping is protected while its pages are placed.
// Private memory is writable, except for reservations without access, which
// would count against the limit on committed memory. A file that the source may share is
// read-only, or the death of a skeleton could release a robust mutex in it.
func ShellProtection(m *image.Mapping) int {
	switch {
	case m.Prot == unix.PROT_NONE && m.Flags&image.FlagNoReserve == 0 && m.HugePage == 0:
		return unix.PROT_NONE
	case m.Private(), m.Flags&image.FlagMayWrite != 0 && m.Backing != image.BackingFile:
		return unix.PROT_READ | unix.PROT_WRITE
	}
	return unix.PROT_READ
}

// advice are the flags that madvise(2) sets.
var advice = []struct {
	flag   image.VMFlags
	advice uintptr
	name   string
}{
	{image.FlagSequential, unix.MADV_SEQUENTIAL, "MADV_SEQUENTIAL"},
	{image.FlagRandom, unix.MADV_RANDOM, "MADV_RANDOM"},
	{image.FlagDontFork, unix.MADV_DONTFORK, "MADV_DONTFORK"},
	{image.FlagDontDump, unix.MADV_DONTDUMP, "MADV_DONTDUMP"},
	{image.FlagWipeOnFork, unix.MADV_WIPEONFORK, "MADV_WIPEONFORK"},
	{image.FlagHugePage, unix.MADV_HUGEPAGE, "MADV_HUGEPAGE"},
	{image.FlagNoHugePage, unix.MADV_NOHUGEPAGE, "MADV_NOHUGEPAGE"},
	{image.FlagMergeable, unix.MADV_MERGEABLE, "MADV_MERGEABLE"},
}

var knowsNoHugePage = sync.OnceValue(func() bool { return knowsAdvice(unix.MADV_NOHUGEPAGE) })

func restoreAdvice(s *kind.Script, m *image.Mapping) {
	if m.Backing == image.BackingKernel {
		return
	}
	for _, a := range advice {
		// A kernel without transparent huge pages refuses MADV_NOHUGEPAGE, which newer kernels imply for stacks.
		if m.Flags&a.flag != 0 && (a.advice != unix.MADV_NOHUGEPAGE || knowsNoHugePage()) {
			s.Call(unix.SYS_MADVISE, uintptr(m.Start), uintptr(m.Bytes()), a.advice)
		}
	}
}

// restoreNames names anonymous memory. A kernel that does not show names
// refuses them, which harms nobody.
func restoreNames(r *kind.ProcessRestore) error {
	named := func(m *image.Mapping) bool {
		return m.Name != "" && m.Backing != image.BackingKernel
	}
	m := r.Process.Memory.Mappings
	for i := 0; i < len(m); {
		b := r.Batch()
		for ; i < len(m) && b.Room() > kind.ScriptRoom; i++ {
			if named(&m[i]) {
				b.Call(unix.SYS_PRCTL, prSetVMA, prSetVMAAnonName, uintptr(m[i].Start), uintptr(m[i].Bytes()), b.String(m[i].Name))
			}
		}
		if err := b.Run(r.Ctx); err != nil {
			return err
		}
	}
	return nil
}

// restoreMemoryLocks locks memory (mlock2(2), mlockall(2)), while the shell
// still may lock as much as it needs.
func restoreMemoryLocks(r *kind.ProcessRestore) error {
	const mlockOnFault = 1
	var whole []image.AddressRange
	s := r.Script()
	for i := range r.Process.Memory.Mappings {
		m := &r.Process.Memory.Mappings[i]
		if m.Flags&image.FlagLocked == 0 || m.Backing == image.BackingKernel {
			continue
		}
		s.Call(unix.SYS_MLOCK2, uintptr(m.Start), uintptr(m.Bytes()), mlockOnFault)
		if m.Flags&image.FlagLockOnFault == 0 {
			whole = append(whole, m.AddressRange)
		}
	}
	if future := r.Process.Memory.LockFuture; future != 0 && len(r.Process.Memory.Rings) == 0 { // otherwise after these are mapped
		s.Call(unix.SYS_MLOCKALL, uintptr(future))
	}
	err := s.Run()
	// What cannot be read, or lies beyond the end of its file, cannot be brought in: that is an error, and locked all the same.
	for len(whole) > 0 && err == nil {
		b := r.Batch()
		for ; len(whole) > 0 && b.Room() > kind.ScriptRoom; whole = whole[1:] {
			b.Call(unix.SYS_MLOCK, uintptr(whole[0].Start), uintptr(whole[0].Bytes()))
		}
		err = b.Run(r.Ctx)
	}
	return err
}

// Map makes mappings in a shell, as far as their pages can be placed in them.
// The objects are open files of those of the layout, and its files were seen here.
func Map(ctx context.Context, shell *parasite.Process, mappings []image.Mapping, files []image.File, seen *kind.Seen, objects []*os.File) error {
	for i := range mappings {
		m := &mappings[i]
		if err := errors.Join(mapOne(ctx, shell, m, files, seen, objects), bindMapping(ctx, shell, m)); err != nil {
			return fmt.Errorf("mapping %#x-%#x: %w", m.Start, m.End, err)
		}
	}
	return nil
}

func mapOne(ctx context.Context, shell *parasite.Process, m *image.Mapping, files []image.File, seen *kind.Seen, objects []*os.File) error {
	if m.Backing == image.BackingKernel {
		return nil
	}
	if m.Backing == image.BackingObject {
		if id, ok, err := ipc.SegmentOf(objects[m.Object]); ok || err != nil {
			return errors.Join(err, ipc.Attach(ctx, shell, m, id, ipc.SegmentCreator(seen.Limit), objects[m.Object]))
		}
	}
	b := shell.First().Batch(ctx)
	fd := ^uintptr(0)
	var err error
	switch m.Backing {
	case image.BackingFile:
		fd, err = openIn(ctx, shell, &files[m.File], seen)
	case image.BackingObject:
		fd, err = lend(ctx, shell, objects[m.Object], m.Shared && m.Flags&image.FlagMayWrite != 0)
	}
	if err != nil {
		return err
	}
	flags := uintptr(unix.MAP_FIXED_NOREPLACE | unix.MAP_PRIVATE)
	switch {
	case m.Shared:
		flags = unix.MAP_FIXED_NOREPLACE | unix.MAP_SHARED
	case m.Flags&image.FlagDroppable != 0 && knowsDroppable(): // otherwise it is memory like other, with the same advice
		flags = unix.MAP_FIXED_NOREPLACE | unix.MAP_DROPPABLE
	}
	if m.Backing == image.BackingAnonymous {
		flags |= unix.MAP_ANONYMOUS | uintptr(file.HugeFlags(unix.MAP_HUGETLB, m.HugePage))
	}
	if m.Flags&image.FlagNoReserve != 0 {
		flags |= unix.MAP_NORESERVE
	}
	if m.Flags&image.FlagGrowsDown != 0 {
		flags |= unix.MAP_GROWSDOWN
	}
	protection := ShellProtection(m)
	// Memory that was ever writable counts against the limit on committed memory,
	// and neighbours of which only one counts are never joined: small mappings
	// all do, reservations do not.
	const reservation = 64 << 20
	if m.Private() && protection == unix.PROT_NONE && m.Bytes() < reservation {
		b.Call(unix.SYS_MMAP, uintptr(m.Start), uintptr(m.Bytes()), unix.PROT_READ|unix.PROT_WRITE, flags, fd, uintptr(m.Offset))
		b.Call(unix.SYS_MPROTECT, uintptr(m.Start), uintptr(m.Bytes()), unix.PROT_NONE)
	} else {
		b.Call(unix.SYS_MMAP, uintptr(m.Start), uintptr(m.Bytes()), uintptr(protection), flags, fd, uintptr(m.Offset))
	}
	if m.Backing != image.BackingAnonymous {
		b.Call(unix.SYS_CLOSE, fd)
	}
	return b.RunAll(ctx)
}

// openIn opens a file in the shell.
func openIn(ctx context.Context, shell *parasite.Process, f *image.File, seen *kind.Seen) (uintptr, error) {
	own, err := seen.OpenFor(shell.PID(), f, f.Flags&unix.O_ACCMODE)
	if err != nil {
		return 0, err
	}
	defer unix.Close(own)
	return kind.Give(ctx, shell, own)
}

// lend gives the shell a descriptor of a file of this process, which it may
// only read unless write is set: so that a mapping of it is not in the way of
// a seal against writing.
func lend(ctx context.Context, shell *parasite.Process, file *os.File, write bool) (uintptr, error) {
	own := int(file.Fd())
	if !write {
		var err error
		if own, err = unix.Open(kind.DescriptorPath(own), unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
			return 0, err
		}
		defer unix.Close(own)
	}
	return kind.Give(ctx, shell, own)
}
