package ipc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// Flags among a segment's mode (include/uapi/linux/shm.h).
const (
	shmDest    = 0o1000 // it goes with the last who has it attached
	shmLocked  = 0o2000
	shmHugeTLB = 0o4000 // of shmget(2) alone
	shmLock    = 11     // the command that sets it
)

// hasMade reports a segment that one of the tree has made. The kernel remembers him by number, which may be another's by now.
func hasMade(d *kind.TreeDump, segment sysvObject) bool {
	maker := segment.number("cpid")
	return slices.Contains(d.PIDs, maker) && int64(segment.number("ctime")) >= kind.Beginning(maker)
}

// FindDetached takes in the segments that one of the tree has made, and that nobody has attached.
func FindDetached(d *kind.TreeDump) error {
	all, err := sysvObjects("shm")
	for _, o := range all {
		last := o.number("lpid")
		if o.number("nattch") > 0 || !hasMade(d, o) {
			continue
		}
		// Left alone, as to attach it would make us the last.
		if last != 0 && last != os.Getpid() && !slices.Contains(d.PIDs, last) && unix.Kill(last, 0) == nil {
			if d.Sharing == nil { // it is not known yet who is a stranger
				continue
			}
			if !d.Sharing.Joined(last) {
				d.Block(migrate.CodeOutsideEnd, "stop the other process, or migrate a tree that contains both", "System V shared memory %d was last used by process %d, which is outside the tree", o.number("shmid"), last)
				continue
			}
		}
		err := withSegment(o.number("shmid"), func(link string) error {
			var st unix.Stat_t
			name, err := os.Readlink(link)
			if err = errors.Join(err, unix.Stat(link, &st)); err != nil {
				return err
			}
			index, _, err := file.NoteObject(d, link, name, &st)
			if err == nil {
				file.ObjectsOf(d).Objects[index].Detached = true
			}
			return err
		})
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EIDRM) { // removed since
			return fmt.Errorf("reading System V shared memory %d: %w", o.number("shmid"), err)
		}
	}
	return err
}

// withSegment calls f with a link of /proc that leads to a segment.
func withSegment(id int, f func(link string) error) error {
	memory, err := unix.SysvShmAttach(id, 0, 0)
	if err != nil {
		return err
	}
	return errors.Join(f(file.LinkTo(memory)), unix.SysvShmDetach(memory))
}

// checkAttached reports segments of the image that others have attached, too, since NoteHolders.
func checkAttached(d *kind.TreeDump) error {
	for id, own := range attached(d.Image) {
		var desc unix.SysvShmDesc
		if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &desc); err != nil {
			return fmt.Errorf("reading System V shared memory %d: %w", id, err)
		}
		if desc.Nattch > own {
			d.Block(migrate.CodeOutsideEnd, "stop the other process, or migrate a tree that contains both", "System V shared memory %d is attached %d times, but only %d times by the process tree", id, desc.Nattch, own)
		}
	}
	return nil
}

// attached counts how often the processes of an image have each of its segments attached.
func attached(m *image.Image) map[int]uint64 {
	times := make(map[int]uint64)
	for i := range m.Objects {
		if o := &m.Objects[i]; o.Detached {
			times[o.ID] = 0
		}
	}
	for i := range m.Processes {
		for _, v := range m.Processes[i].Memory.Mappings {
			if v.Backing == image.BackingObject && m.Objects[v.Object].Kind == image.ObjectSegment {
				times[m.Objects[v.Object].ID]++
			}
		}
	}
	return times
}

// Segments are the identifiers of the System V shared memory of an image.
func Segments(m *image.Image) []int { return slices.Sorted(maps.Keys(attached(m))) }

// MakeSegment has a shell make an empty segment with the same identifier, by which the next move knows that it is the tree's. It
// returns a file of its memory. After an error there is none.
func MakeSegment(ctx context.Context, shell *parasite.Process, o *image.Object, limit *rights.Limit) (*os.File, error) {
	var creator kind.Peer // root, as who it was is not known; others may trust that
	creator.UID, creator.GID = limit.Owner(0, 0)
	return makeSegment(o, creator.UID, func(flags int) (int, error) {
		return creator.Get(ctx, shell, func(b *parasite.Batch) int {
			return b.Call(unix.SYS_SHMGET, uintptr(o.Key), uintptr(o.Bytes), uintptr(flags))
		})
	})
}

// SegmentCreator is the user in whose name MakeSegment makes them.
func SegmentCreator(limit *rights.Limit) uint32 {
	uid, _ := limit.Owner(0, 0)
	return uid
}

// mustBeOf fails unless a segment is still one of its creator: he can remove it, and another's can get its identifier. What is
// attached keeps that.
func mustBeOf(creator uint32, id int) error {
	var desc unix.SysvShmDesc
	_, err := unix.SysvShmCtl(id, unix.IPC_STAT, &desc)
	if err == nil && desc.Perm.Cuid != creator {
		err = fmt.Errorf("the System V shared memory %d was replaced by a segment created by user %d", id, desc.Perm.Cuid)
	}
	return err
}

// withSegmentOf is withSegment for one that MakeSegment has made.
func withSegmentOf(creator uint32, id int, f func(link string) error) error {
	return withSegment(id, func(link string) error {
		if err := mustBeOf(creator, id); err != nil {
			return err
		}
		return f(link)
	})
}

func makeSegment(o *image.Object, creator uint32, get func(flags int) (int, error)) (backing *os.File, err error) {
	remove := func(id int) error { return RemoveSegmentsOf(creator, []int{id}) }
	err = makeSysV("shm_next_id", o.ID, func() (int, error) {
		return get(unix.IPC_CREAT | unix.IPC_EXCL | 0o600 | file.HugeFlags(shmHugeTLB, o.HugePage))
	}, remove)
	if err == nil {
		err = withSegmentOf(creator, o.ID, func(link string) (err error) {
			backing, err = os.OpenFile(link, os.O_RDWR, 0)
			return err
		})
		if err != nil {
			err = errors.Join(err, remove(o.ID))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("creating System V shared memory %d: %w", o.ID, err)
	}
	return backing, nil
}

// CheckSegment reports one that cannot be made here.
func CheckSegment(c *kind.Check, o *image.Object) {
	if err := SegmentFree(o); err != nil {
		c.Block(migrate.CodeIPC, "remove it from the destination with ipcrm if it is unused, or choose another host", "System V shared memory %d: %v", o.ID, err)
	}
}

// SegmentFree tells what is in the way of a segment here.
func SegmentFree(o *image.Object) error {
	if err := sysvFree("shm", "shmid", o.ID, o.Key); err != nil {
		return fmt.Errorf("segment %w", err)
	}
	return nil
}

// RemoveSegments removes those that nobody has attached any more. It may be repeated.
func RemoveSegments(ids []int) error {
	var errs []error
	for _, id := range ids {
		var desc unix.SysvShmDesc
		_, err := unix.SysvShmCtl(id, unix.IPC_STAT, &desc)
		if err == nil && desc.Nattch == 0 {
			_, err = unix.SysvShmCtl(id, unix.IPC_RMID, nil)
		}
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EIDRM) {
			errs = append(errs, fmt.Errorf("removing System V shared memory %d: %w", id, err))
		}
	}
	return errors.Join(errs...)
}

// RemoveSegmentsOf does that with those that MakeSegment has made in a user's name, and not with others in their place.
func RemoveSegmentsOf(creator uint32, ids []int) error {
	return RemoveSegments(slices.DeleteFunc(slices.Clone(ids), func(id int) bool { return mustBeOf(creator, id) != nil }))
}

// SegmentOf is the identifier of the segment that a file is of.
func SegmentOf(file *os.File) (int, bool, error) {
	name, err := os.Readlink(kind.DescriptorPath(int(file.Fd())))
	if err != nil || !kind.IsSegment(name) {
		return 0, false, err
	}
	var st unix.Stat_t
	err = unix.Fstat(int(file.Fd()), &st)
	return int(st.Ino), true, err
}

// Attach attaches a segment in a shell, and moves the part that a mapping shows to its place.
func Attach(ctx context.Context, shell *parasite.Process, m *image.Mapping, id int, creator uint32, backing *os.File) error {
	flags := uintptr(0)
	if m.Flags&image.FlagMayWrite == 0 {
		flags = unix.SHM_RDONLY
	}
	var desc unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &desc); err != nil {
		return err
	}
	huge, err := file.HugePageOf(kind.DescriptorPath(int(backing.Fd())))
	if err != nil {
		return err
	}
	page := max(huge, image.PageSize)
	whole := (desc.Segsz + page - 1) / page * page
	if m.Offset+m.Bytes() > whole { // what lies behind it would be moved
		return fmt.Errorf("the System V shared memory %d has only %d bytes", id, desc.Segsz)
	}
	// A placeholder keeps the kernel from attaching the segment where the part belongs.
	const placeholder = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS | unix.MAP_FIXED
	if _, err := shell.First().Syscall(ctx, unix.SYS_MMAP, uintptr(m.Start), uintptr(m.Bytes()), unix.PROT_NONE, placeholder, ^uintptr(0), 0); err != nil {
		return fmt.Errorf("reserving the address of System V shared memory %d: %w", id, err)
	}
	at, err := shell.First().Syscall(ctx, unix.SYS_SHMAT, uintptr(id), 0, flags)
	if err == nil {
		err = mustBeOf(creator, id)
	}
	if err != nil {
		return fmt.Errorf("attaching System V shared memory %d: %w", id, err)
	}
	end := at + uintptr(whole)
	from, size := at+uintptr(m.Offset), uintptr(m.Bytes())
	b := shell.First().Batch(ctx)
	b.Call(unix.SYS_MREMAP, from, size, size, unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, uintptr(m.Start))
	if from > at {
		b.Call(unix.SYS_MUNMAP, at, from-at)
	}
	if end > from+size {
		b.Call(unix.SYS_MUNMAP, from+size, end-from-size)
	}
	return b.RunAll(ctx)
}

// SetSegments gives System V shared memory what is set of it. What is not the tree's any more is removed.
func SetSegments(r *kind.TreeRestore) error {
	times, creator := attached(r.Image), SegmentCreator(r.Rights)
	for i := range r.Image.Objects {
		o := &r.Image.Objects[i]
		if o.Kind != image.ObjectSegment {
			continue
		}
		var err error
		if _, kept := times[o.ID]; kept {
			err = withSegmentOf(creator, o.ID, func(string) error { return setSegment(o) })
		} else {
			err = RemoveSegmentsOf(creator, []int{o.ID})
		}
		if err != nil {
			return fmt.Errorf("setting the attributes of System V shared memory %d: %w", o.ID, err)
		}
	}
	return nil
}

func setSegment(o *image.Object) error {
	desc := unix.SysvShmDesc{Perm: unix.SysvIpcPerm{Uid: o.UID, Gid: o.GID, Mode: o.Mode & 0o777}}
	if _, err := unix.SysvShmCtl(o.ID, unix.IPC_SET, &desc); err != nil {
		return err
	}
	if o.Mode&shmLocked != 0 {
		if _, err := unix.SysvShmCtl(o.ID, shmLock, nil); err != nil {
			return err
		}
	}
	if o.Mode&shmDest != 0 {
		if _, err := unix.SysvShmCtl(o.ID, unix.IPC_RMID, nil); err != nil {
			return err
		}
	}
	return nil
}
