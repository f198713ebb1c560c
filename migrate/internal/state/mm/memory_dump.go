package mm

import (
	"context"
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
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// MemoryMarks handles what the kernel remembers of an address space beside its
// mappings. The mappings themselves are read when all remote calls are done.
var MemoryMarks = kind.Process{
	Name:   "memory map fields",
	PartOf: image.SharesMemory,
	Dump: func(d *kind.ProcessDump) error {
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
		status, err := d.Status(d.First())
		if err != nil {
			return err
		}
		mem.Resident = status.AnonBytes + status.SwapBytes
		b := d.Batch(d.First())
		get := b.Call(unix.SYS_BRK, 0)
		d.Then(func() error {
			brk, err := b.Result(get)
			mem.Marks.Brk = uint64(brk)
			if err != nil {
				return err
			}
			return readLockFuture(d)
		})
		mem.Auxv, err = d.Proc.Read("auxv")
		return err
	},
	Refresh: func(d *kind.ProcessDump) error {
		d.Process.Memory.Marks.Brk = d.Seen.Brk
		return nil
	},
	Restore: restoreMarks,
}

// mappingState tracks address spaces and mapped files across pre-copy rounds.
type mappingState struct {
	Mapped      []image.File // behind mappings, at the beginning of image.Files
	mappedIndex map[mappedKey]image.Index
	flags       map[int]map[uint64]procfs.VMFlags // of mappings by their start, as last read, by process
	rings       map[int]bool                      // processes that had some of AIO among them
	spaces      map[int]uint32                    // of processes
	nextSpace   uint32
	stamped     map[int]stampedSpace // as last read while the process ran
}

// MappingsOf returns the mappingState of a dump.
var MappingsOf = kind.PerMigration(func() *mappingState {
	return &mappingState{
		mappedIndex: make(map[mappedKey]image.Index),
		flags:       make(map[int]map[uint64]procfs.VMFlags),
		rings:       make(map[int]bool),
		spaces:      make(map[int]uint32),
		nextSpace:   processSpace,
		stamped:     make(map[int]stampedSpace),
	}
})

// readLockFuture finds out whether new mappings are locked into memory
// (mlockall(MCL_FUTURE)): ours was.
func readLockFuture(d *kind.ProcessDump) error {
	at := uint64(d.Target.Scratch().Data)
	ours, ok := MappingsOf(d).flags[d.Proc.PID][at]
	if !ok { // it was mapped since
		flags, err := d.Readers.Flags.Flags(d.Proc)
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
func executable(d *kind.TreeDump, p procfs.Process) (image.Index, error) {
	path, err := p.Link("exe")
	if errors.Is(err, os.ErrNotExist) {
		return image.None, nil
	}
	if err != nil {
		return image.None, err
	}
	index, object, err := mappedFile(d, p.Path("exe"), path, false)
	if err != nil {
		return image.None, err
	}
	if object == image.None {
		return index, nil
	}
	if c := file.ObjectsOf(d).Objects[object].Carried; c == nil || !slices.Contains(c.Paths, path) {
		// It was removed or replaced, as by an upgrade, or has never had a name.
		if index = slices.IndexFunc(MappingsOf(d).Mapped, func(f image.File) bool { return f.Object == object }); index == image.None {
			index = len(MappingsOf(d).Mapped)
			MappingsOf(d).Mapped = append(MappingsOf(d).Mapped, image.File{Kind: image.FileObject, Path: filepath.Clean(path), Object: object, Pipe: image.None, Socket: image.None})
		}
		return index, nil
	}
	var st unix.Stat_t
	if err := unix.Stat(p.Path("exe"), &st); err != nil {
		return image.None, err
	}
	if index, err = named(d, p.Path("exe"), path, &st, false); err != nil {
		return image.None, err
	}
	MappingsOf(d).Mapped[index].Carried = true
	return index, nil
}

// Mappings reads the mappings of a process as an image has them.
func Mappings(d *kind.TreeDump, p procfs.Process) ([]image.Mapping, error) {
	space, err := rememberSpace(d, p, d.Witness.Observe(p.PID))
	if err != nil {
		return nil, err
	}
	return space.mappings(d, p)
}

func (s rawSpace) mappings(d *kind.TreeDump, p procfs.Process) ([]image.Mapping, error) {
	vmas, flags := s.vmas, s.flags
	MappingsOf(d).flags[p.PID], MappingsOf(d).rings[p.PID] = flags, false
	vmas = setRingsAside(d, p.PID, vmas, flags)
	sockets := *socketMappings(d)
	delete(sockets, p.PID)
	all := make([]image.Mapping, 0, len(vmas))
	var last convertedSpace
	var converted []convertedVMA
	if d.Frozen {
		last = *lastSpaceOf(d)
	}
	plain := make(map[plainKey]image.Mapping) // saves parsing the flags of thousands
	for i := range vmas {
		v := &vmas[i]
		if v.Name == "[vsyscall]" {
			continue // at the same place in every process
		}
		if isSocketMapping(v) {
			sockets[p.PID] = append(sockets[p.PID], *v)
			continue
		}
		if isRing(v) {
			MappingsOf(d).rings[p.PID] = true
			continue
		}
		words := flags[v.Start]
		if twin := last.twin(v, words); twin != nil {
			all = append(all, *twin)
			converted = append(converted, convertedVMA{v, words, len(all) - 1})
			continue
		}
		if m, ok := plain[plainKey{words, v.Prot}]; ok && isPlain(v) {
			m.AddressRange = image.AddressRange{Start: v.Start, End: v.End}
			all = append(all, m)
			continue
		}
		blockers := len(d.Blockers)
		m, err := mapping(d, p, v, words)
		if isPlain(v) && len(d.Blockers) == blockers {
			plain[plainKey{words, v.Prot}] = m
		}
		if err != nil {
			return nil, fmt.Errorf("mapping %#x-%#x of process %d: %w", v.Start, v.End, p.PID, err)
		}
		if all = append(all, m); len(d.Blockers) == blockers {
			converted = append(converted, convertedVMA{v, words, len(all) - 1})
		}
	}
	if d.Frozen {
		*lastSpaceOf(d) = convertedSpace{converted, all}
	}
	return all, readPolicies(d, p, all)
}

// A convertedSpace is the process of an image whose mappings were classified last. After fork(2), the next has mostly the same.
type convertedSpace struct {
	vmas     []convertedVMA // in address order
	mappings []image.Mapping
}

type convertedVMA struct {
	*procfs.VMA
	flags   procfs.VMFlags
	mapping int
}

var lastSpaceOf = kind.PerImage(kind.Zero[convertedSpace])

// twin returns the result for an equal mapping, or nil. It is called in address order.
func (s *convertedSpace) twin(v *procfs.VMA, flags procfs.VMFlags) *image.Mapping {
	for len(s.vmas) > 0 && s.vmas[0].Start < v.Start {
		s.vmas = s.vmas[1:]
	}
	if len(s.vmas) == 0 || *s.vmas[0].VMA != *v || s.vmas[0].flags != flags {
		return nil
	}
	return &s.mappings[s.vmas[0].mapping]
}

// isPlain reports private anonymous memory without a name. Its plainKey decides everything but its addresses.
func isPlain(v *procfs.VMA) bool { return v.Name == "" && v.Inode == 0 && !v.Shared }

type plainKey struct {
	flags procfs.VMFlags
	prot  int
}

// mapping classifies one mapping. What cannot move is reported, and taken for
// anonymous memory so that reading can go on.
func mapping(d *kind.TreeDump, p procfs.Process, v *procfs.VMA, flags procfs.VMFlags) (image.Mapping, error) {
	m := image.Mapping{
		AddressRange: image.AddressRange{Start: v.Start, End: v.End},
		Prot:         v.Prot, Shared: v.Shared, Backing: image.BackingAnonymous,
		File: image.None, Object: image.None, Flags: flags.Image(), Key: flags.Key(),
	}
	if name, ok := strings.CutPrefix(v.Name, "[anon:"); ok {
		m.Name = strings.TrimSuffix(name, "]")
	}
	refuse := func(what string) (image.Mapping, error) {
		d.Block(migrate.CodeMapping, kind.MappingHint(v.Name), "process %d maps %s at %#x, which cannot be migrated", p.PID, what, v.Start)
		m.Shared = false
		return m, nil
	}
	switch {
	case kind.IsKernelMapping(v.Name):
		m.Backing, m.Name = image.BackingKernel, v.Name
		return m, nil
	case flags.Has("ht") && file.IsNamed(v.Name):
		return refuse("a hugetlbfs file (" + v.Name + ")")
	case flags.Has("pf") || flags.Has("io"):
		return refuse("device memory (" + v.Name + ")")
	case !kind.HasInode(v) && strings.HasPrefix(v.Name, "[") && !strings.HasPrefix(v.Name, "[anon:") && v.Name != "[heap]" && !strings.HasPrefix(v.Name, "[stack"):
		return refuse(v.Name)
	case !kind.HasInode(v) && v.Name != "" && !strings.HasPrefix(v.Name, "["):
		return refuse(v.Name)
	case !kind.HasInode(v) && v.Shared:
		return refuse("shared memory without an inode " + v.Name)
	case !kind.HasInode(v), v.Name == "/dev/zero" && !v.Shared:
		return m, nil
	case strings.HasPrefix(v.Name, "/secretmem"):
		return refuse("memfd_secret memory")
	case strings.HasPrefix(v.Name, "anon_inode:"):
		return refuse(v.Name)
	}
	if flags.Has("ht") {
		m.HugePage, _ = file.HugePageOf(linkOf(p, v)) // or it was unmapped since
		if !m.Shared && strings.HasPrefix(v.Name, file.HugeAnonymous) {
			return m, nil
		}
	}
	m.Offset = v.Offset
	file, object, err := backingOf(d, p, v, m.Shared && m.Flags&image.FlagMayWrite != 0)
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

func linkOf(p procfs.Process, v *procfs.VMA) string {
	return p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End))
}

// A backingKey identifies a mapped file by its line in /proc/PID/maps.
type backingKey struct {
	major, minor uint32
	inode        uint64
	name         string
	write        bool
}

// backingsOf remembers the results of mappedFile for a stopped tree, whose processes map the same files many times.
var backingsOf = kind.PerImage(func() *map[backingKey][2]image.Index { return &map[backingKey][2]image.Index{} })

func backingOf(d *kind.TreeDump, p procfs.Process, v *procfs.VMA, write bool) (backing, object image.Index, err error) {
	key := backingKey{v.Major, v.Minor, v.Inode, v.Name, write}
	if known, ok := (*backingsOf(d))[key]; ok && d.Frozen {
		return known[0], known[1], nil
	}
	if backing, object, err = mappedFile(d, linkOf(p, v), v.Name, write); err == nil && d.Frozen {
		(*backingsOf(d))[key] = [2]image.Index{backing, object}
	}
	return backing, object, err
}

// errNotMovable says that a file is of a kind that cannot be mapped elsewhere.
var errNotMovable = errors.New("unsupported file type")

// mappedFile finds the place of the file behind a link of /proc: an object, or
// a file that the destination opens by its path.
func mappedFile(d *kind.TreeDump, link, path string, write bool) (backing, object image.Index, err error) {
	var st unix.Stat_t
	if err := unix.Stat(link, &st); err != nil {
		return image.None, image.None, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return image.None, image.None, errNotMovable
	}
	path = file.NameOf(d, path, &st)
	if object, ok, err := file.Crossing(d, link, path, &st, write, true); ok || err != nil {
		return image.None, object, err
	}
	backing, err = named(d, link, path, &st, write)
	return backing, image.None, err
}

// named finds the place of a file that the destination opens by its path.
func named(d *kind.TreeDump, link, path string, st *unix.Stat_t, write bool) (backing image.Index, err error) {
	key := mappedKey{kind.IDOf(st), path, write}
	if index, ok := MappingsOf(d).mappedIndex[key]; ok {
		if id := MappingsOf(d).Mapped[index].Identity; d.Checkpoint && write { // who restores it compares that
			id.Bytes, id.MTime = st.Size, file.MappedTime(d, st)
		}
		return index, nil
	}
	reachable := file.Reachable(d, path, st)
	if !reachable {
		d.Block(migrate.CodeFileGone, "move the file back to its path, or restart the program", "mapped file %s was renamed, replaced or is hidden by a mount", path)
	}
	id, err := file.Identity(d, link, path, st, write, true)
	if err != nil {
		return image.None, err
	}
	index := len(MappingsOf(d).Mapped)
	MappingsOf(d).Mapped = append(MappingsOf(d).Mapped, file.NamedFile(path, id))
	if reachable { // or it is to be reported again
		MappingsOf(d).mappedIndex[key] = index
	}
	return index, nil
}

// DumpAddressSpaces reads the mappings of all processes, and starts the image's files with the mapped ones.
func DumpAddressSpaces(ctx context.Context, d *kind.TreeDump, held []kind.Held) error {
	spaces, err := readSpaces(ctx, d, held)
	if err != nil {
		return err
	}
	programs := make(map[kstate.PathID]image.Index)
	for i := range held {
		p := held[i].View()
		mem := &d.Image.Processes[i].Memory
		if d.Image.Processes[i].Shares.Memory() {
			continue
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		mem.Space = Space(d, p.PID)
		var err error
		if mem.Mappings, err = spaces[i].mappings(d, p); err != nil {
			return err
		}
		if mem.AIO, err = dumpContexts(ctx, d, p); err != nil {
			return err
		}
		seen, known := held[i].Seen, false
		if seen != nil && !d.Verify {
			mem.Exe, known = programs[seen.Exe]
		}
		if !known {
			if mem.Exe, err = executable(d, p); err != nil {
				return err
			}
		}
		if seen != nil {
			programs[seen.Exe] = mem.Exe
		}
	}
	d.Image.Files = slices.Clone(MappingsOf(d).Mapped)
	mapped := make(map[image.Index]bool)
	for i := range d.Image.Processes {
		mem := &d.Image.Processes[i].Memory
		mapped[mem.Exe] = true
		noteMapped(mapped, mem.Mappings)
	}
	clearUnmapped(d.Image.Files, mapped)
	return nil
}

// LayoutFiles returns the files behind the mappings of a layout.
func LayoutFiles(d *kind.TreeDump, l *image.Layout) []image.File {
	files := slices.Clone(MappingsOf(d).Mapped)
	mapped := make(map[image.Index]bool)
	for i := range l.Processes {
		noteMapped(mapped, l.Processes[i].Mappings)
	}
	clearUnmapped(files, mapped)
	return files
}

// processSpace is the first space number of private memory.
const processSpace = 1

// mappedKey identifies the file behind a mapping as the destination will open it.
type mappedKey struct {
	kind.FileID
	path  string
	write bool
}

// Space is the number of a process's private memory.
func Space(d *kind.TreeDump, pid int) uint32 {
	space, ok := MappingsOf(d).spaces[pid]
	if !ok {
		space = MappingsOf(d).nextSpace
		MappingsOf(d).spaces[pid] = space
		MappingsOf(d).nextSpace++
	}
	return space
}

// Forget says that a process has ended, or has other memory by now.
func Forget(d *kind.TreeDump, pid int) {
	delete(MappingsOf(d).spaces, pid)
	delete(MappingsOf(d).flags, pid)
	delete(MappingsOf(d).rings, pid)
	delete(MappingsOf(d).stamped, pid)
	delete(*ringMappingsOf(d), pid)
}

func noteMapped(mapped map[image.Index]bool, mappings []image.Mapping) {
	for i := range mappings {
		mapped[mappings[i].File] = true
	}
}

// clearUnmapped puts one that every host has in the place of files that are not mapped.
func clearUnmapped(files []image.File, mapped map[image.Index]bool) {
	for i := range files {
		if !mapped[i] {
			files[i] = image.File{Kind: image.FileDevice, Path: os.DevNull, Object: image.None, Pipe: image.None, Socket: image.None}
		}
	}
}
