package resource

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// memoryMarks: what the kernel remembers of an address space beside its
// mappings. The mappings themselves are read when all remote calls are done.
var memoryMarks = processKind{
	name:   "memory map fields",
	partOf: image.SharesMemory,
	dump: func(d *ProcessDump) error {
		stat, err := d.Proc.Stat()
		if err != nil {
			return err
		}
		mem := &d.Process.Memory
		mem.Marks = image.Marks{
			StartCode: stat.StartCode, EndCode: stat.EndCode, StartData: stat.StartData, EndData: stat.EndData,
			StartBrk: stat.StartBrk, StartStack: stat.StartStack,
			ArgStart: stat.ArgStart, ArgEnd: stat.ArgEnd, EnvStart: stat.EnvStart, EnvEnd: stat.EnvEnd,
		}
		status, err := d.status(d.first())
		if err != nil {
			return err
		}
		mem.Resident = status.AnonBytes + status.SwapBytes
		b := d.batch(d.first())
		get := b.Call(unix.SYS_BRK, 0)
		d.then(func() error {
			brk, err := b.Result(get)
			mem.Marks.Brk = uint64(brk)
			if err != nil {
				return err
			}
			return d.readLockFuture()
		})
		mem.Auxv, err = d.Proc.Read("auxv")
		return err
	},
	restore: restoreMarks,
}

// readLockFuture finds out whether new mappings are locked into memory
// (mlockall(MCL_FUTURE)): ours was.
func (d *ProcessDump) readLockFuture() error {
	at := uint64(d.Target.Scratch().Data)
	ours, ok := d.flags[d.Proc.PID][at]
	if !ok { // it was mapped since
		flags, err := d.readers.Flags.Flags(d.Proc)
		if err != nil {
			return err
		}
		ours = flags[at]
	}
	if ours.Has("lo") {
		d.Process.Memory.LockFuture = unix.MCL_FUTURE
		if ours.Image()&image.FlagLockOnFault != 0 {
			d.Process.Memory.LockFuture |= unix.MCL_ONFAULT
		}
	}
	return nil
}

// executable finds the place of a process's program among the mapped files.
func (d *TreeDump) executable(p procfs.Process) (image.Index, error) {
	path, err := p.Link("exe")
	if errors.Is(err, os.ErrNotExist) {
		return image.None, nil
	}
	if err != nil {
		return image.None, err
	}
	index, object, err := d.mappedFile(p.Path("exe"), path, false)
	if err != nil {
		return image.None, err
	}
	if object == image.None {
		return index, nil
	}
	if c := d.objects[object].Carried; c == nil || !slices.Contains(c.Paths, path) {
		// It was removed or replaced, as by an upgrade, or has never had a name.
		if index = slices.IndexFunc(d.mapped, func(f image.File) bool { return f.Object == object }); index == image.None {
			index = len(d.mapped)
			d.mapped = append(d.mapped, image.File{Kind: image.FileObject, Path: filepath.Clean(path), Object: object, Pipe: image.None, Socket: image.None})
		}
		return index, nil
	}
	var st unix.Stat_t
	if err := unix.Stat(p.Path("exe"), &st); err != nil {
		return image.None, err
	}
	if index, err = d.named(p.Path("exe"), path, &st, false); err != nil {
		return image.None, err
	}
	d.mapped[index].Carried = true
	return index, nil
}

// mappings reads the mappings of a process as an image has them.
func (d *TreeDump) mappings(p procfs.Process) ([]image.Mapping, error) {
	vmas, err := p.Maps()
	if err != nil {
		return nil, err
	}
	flags, err := d.readers.Flags.Flags(p)
	if err != nil {
		return nil, err
	}
	d.flags[p.PID], d.rings[p.PID] = flags, false
	all := make([]image.Mapping, 0, len(vmas))
	for i := range vmas {
		v := &vmas[i]
		if v.Name == "[vsyscall]" {
			continue // at the same place in every process
		}
		if isRing(v) {
			d.rings[p.PID] = true
			continue
		}
		m, err := d.mapping(p, v, flags[v.Start])
		if err != nil {
			return nil, fmt.Errorf("mapping %#x-%#x of process %d: %w", v.Start, v.End, p.PID, err)
		}
		all = append(all, m)
	}
	return all, d.readPolicies(p, all)
}

// mapping classifies one mapping. What cannot move is reported, and taken for
// anonymous memory so that reading can go on.
func (d *TreeDump) mapping(p procfs.Process, v *procfs.VMA, flags procfs.VMFlags) (image.Mapping, error) {
	m := image.Mapping{
		AddressRange: image.AddressRange{Start: v.Start, End: v.End},
		Prot:         v.Prot, Shared: v.Shared, Backing: image.BackingAnonymous,
		File: image.None, Object: image.None, Flags: flags.Image(), Key: flags.Key(),
	}
	if name, ok := strings.CutPrefix(v.Name, "[anon:"); ok {
		m.Name = strings.TrimSuffix(name, "]")
	}
	refuse := func(what string) (image.Mapping, error) {
		d.Block(migrate.CodeMapping, mappingHint(v.Name), "process %d maps %s at %#x, which cannot be migrated", p.PID, what, v.Start)
		m.Shared = false
		return m, nil
	}
	switch {
	case IsKernelMapping(v.Name):
		m.Backing, m.Name = image.BackingKernel, v.Name
		return m, nil
	case flags.Has("ht") && isNamed(v.Name):
		return refuse("a hugetlbfs file (" + v.Name + ")")
	case flags.Has("pf") || flags.Has("io"):
		return refuse("device memory (" + v.Name + ")")
	case !hasInode(v) && strings.HasPrefix(v.Name, "[") && !strings.HasPrefix(v.Name, "[anon:") && v.Name != "[heap]" && !strings.HasPrefix(v.Name, "[stack"):
		return refuse(v.Name)
	case !hasInode(v) && v.Name != "" && !strings.HasPrefix(v.Name, "["):
		return refuse(v.Name)
	case !hasInode(v) && v.Shared:
		return refuse("shared memory without an inode " + v.Name)
	case !hasInode(v), v.Name == "/dev/zero" && !v.Shared:
		return m, nil
	case strings.HasPrefix(v.Name, "/secretmem"):
		return refuse("memfd_secret memory")
	case strings.HasPrefix(v.Name, "anon_inode:"):
		return refuse(v.Name)
	}
	link := p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End))
	if flags.Has("ht") {
		m.HugePage, _ = hugePageOf(link) // or it was unmapped since
		if !m.Shared && strings.HasPrefix(v.Name, hugeAnonymous) {
			return m, nil
		}
	}
	m.Offset = v.Offset
	file, object, err := d.mappedFile(link, v.Name, m.Shared && m.Flags&image.FlagMayWrite != 0)
	switch {
	case errors.Is(err, errNotMovable):
		return refuse(v.Name)
	case errors.Is(err, os.ErrNotExist):
		m.Shared = false
		return m, nil // unmapped since; the next look sees what is there now
	case err != nil:
		return m, err
	case object != image.None:
		m.Backing, m.Object = image.BackingObject, object
	default:
		m.Backing, m.File = image.BackingFile, file
	}
	return m, nil
}

// errNotMovable says that a file is of a kind that cannot be mapped elsewhere.
var errNotMovable = errors.New("unsupported file type")

// mappedFile finds the place of the file behind a link of /proc: an object, or
// a file that the destination opens by its path.
func (d *TreeDump) mappedFile(link, path string, write bool) (file, object image.Index, err error) {
	var st unix.Stat_t
	if err := unix.Stat(link, &st); err != nil {
		return image.None, image.None, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return image.None, image.None, errNotMovable
	}
	path = d.nameOf(path, &st)
	if object, ok, err := d.crossing(link, path, &st, write, true); ok || err != nil {
		return image.None, object, err
	}
	file, err = d.named(link, path, &st, write)
	return file, image.None, err
}

// named finds the place of a file that the destination opens by its path.
func (d *TreeDump) named(link, path string, st *unix.Stat_t, write bool) (file image.Index, err error) {
	key := mappedKey{idOf(st), path, write}
	if index, ok := d.mappedIndex[key]; ok {
		if id := d.mapped[index].Identity; d.Checkpoint && write { // who restores it compares that
			id.Bytes, id.MTime = st.Size, d.mappedTime(st)
		}
		return index, nil
	}
	reachable := d.reachable(path, st)
	if !reachable {
		d.Block(migrate.CodeFileGone, "move the file back to its path, or restart the program", "mapped file %s was renamed, replaced or is hidden by a mount", path)
	}
	id, err := d.identity(link, path, st, write, true)
	if err != nil {
		return image.None, err
	}
	index := len(d.mapped)
	d.mapped = append(d.mapped, namedFile(path, id))
	if reachable { // or it is to be reported again
		d.mappedIndex[key] = index
	}
	return index, nil
}

// mappedTime is when a file was changed that the tree writes to by a mapping; 0: that cannot be told. Memory of a file is
// written to without a new time, until the kernel has written it to the disk.
func (d *TreeDump) mappedTime(st *unix.Stat_t) int64 {
	if d.Checkpoint && d.GoesOn {
		return 0
	}
	return st.Mtim.Nano()
}

// reachable reports whether path leads to the file that st describes.
func (d *TreeDump) reachable(path string, st *unix.Stat_t) bool {
	var there unix.Stat_t
	return statAs(d.looksAt, path, &there) == nil && idOf(&there) == idOf(st)
}
