package ipc

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/parasite"
)

// lookAt has a dump meet what a descriptor is of.
func lookAt(t *testing.T, d *kind.TreeDump, backing *os.File) *image.Object {
	t.Helper()
	link := fmt.Sprintf("/proc/self/fd/%d", backing.Fd())
	name, err := os.Readlink(link)
	if err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Stat(link, &st); err != nil {
		t.Fatal(err)
	}
	index, ok, err := file.NoteObject(d, link, name, &st)
	if err != nil || !ok {
		t.Fatalf("%s is an object: %t, %v", name, ok, err)
	}
	return &file.ObjectsOf(d).Objects[index]
}

// The inode of a segment is its identifier, which another kind of memory may have for its own, and
// which may be 0. What is set of objects later counts.
func TestObjectsChange(t *testing.T) {
	kindtest.OwnSegments(t)
	d := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
	defer d.Close()
	memfd, err := file.MakeObject(0, &image.Object{Kind: image.ObjectMemfd, Name: "same", Bytes: 1}, nil, stage.Namer{})
	if err != nil {
		t.Fatal(err)
	}
	defer memfd.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(memfd.Fd()), &st); err != nil {
		t.Fatal(err)
	}
	lookAt(t, d, memfd)
	for _, id := range []int{int(st.Ino), 0} {
		file, err := ownSegment(&image.Object{Kind: image.ObjectSegment, ID: id, Key: int32(id + 1), Bytes: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		if o := lookAt(t, d, file); o.Kind != image.ObjectSegment || o.ID != id || o.Key != int32(id+1) || o.Mode != 0o600 {
			t.Errorf("segment %d is %+v", id, o)
		}
		desc := unix.SysvShmDesc{Perm: unix.SysvIpcPerm{Uid: 12, Gid: 34, Mode: 0o640}}
		if _, err := unix.SysvShmCtl(id, unix.IPC_SET, &desc); err != nil {
			t.Fatal(err)
		}
		if o := lookAt(t, d, file); o.Mode != 0o640 || o.UID != 12 || o.GID != 34 {
			t.Errorf("segment %d is %+v when that was changed", id, o)
		}
	}
	finished := image.Object{Kind: image.ObjectMemfd, Mode: 0o4751, UID: 12, GID: 34, Seals: unix.F_SEAL_GROW}
	if err := file.FinishObject(memfd, &finished, nil); err != nil {
		t.Fatal(err)
	}
	if o := lookAt(t, d, memfd); o.Kind != finished.Kind || o.Seals != finished.Seals || o.Mode != finished.Mode || o.UID != finished.UID || o.GID != finished.GID {
		t.Errorf("the memfd is %+v when it was finished", o)
	}
}

// A segment that the process had attached only for a while does not stay where it arrives, and
// is none that goes with it. The others are as they were in the end.
func TestSegmentsArrive(t *testing.T) {
	kindtest.OwnSegments(t)
	m := &image.Image{
		Objects: []image.Object{
			{Kind: image.ObjectSegment, ID: 5, Bytes: 1, Mode: 0o640, UID: 12, GID: 34},
			{Kind: image.ObjectSegment, ID: 6, Bytes: 1},
		},
		Processes: []image.Process{{Memory: image.Memory{Mappings: []image.Mapping{{Backing: image.BackingObject}}}}},
	}
	for i := range m.Objects {
		file, err := ownSegment(&m.Objects[i])
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
	}
	if got := Segments(m); !slices.Equal(got, []int{5}) {
		t.Errorf("%v go with it", got)
	}
	if err := SetSegments(&kind.TreeRestore{Image: m}); err != nil {
		t.Fatal(err)
	}
	var desc unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(5, unix.IPC_STAT, &desc); err != nil || desc.Perm.Mode != 0o640 || desc.Perm.Uid != 12 || desc.Perm.Gid != 34 {
		t.Errorf("what is attached is %+v, %v", desc.Perm, err)
	}
	if _, err := unix.SysvShmCtl(6, unix.IPC_STAT, &desc); err == nil {
		t.Error("what is not attached is there")
	}
}

// Segments that are made at once get their identifiers all the same.
func TestSegmentsAtOnce(t *testing.T) {
	kindtest.OwnSegments(t)
	namespace, err := os.Open(fmt.Sprintf("/proc/self/task/%d/ns/ipc", unix.Gettid()))
	if err != nil {
		t.Fatal(err)
	}
	defer namespace.Close()
	made := make(chan error)
	const makers, each = 4, 500
	for n := range makers {
		go func() {
			runtime.LockOSThread() // and ends with its thread
			err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWIPC)
			for i := 0; i < each && err == nil; i++ {
				var file *os.File
				if file, err = ownSegment(&image.Object{ID: n*each + i, Bytes: 1}); err == nil {
					err = file.Close()
				}
			}
			made <- err
		}()
	}
	for range makers {
		if err := <-made; err != nil {
			t.Error(err)
		}
	}
}

// ownSegment makes one without a shell.
func ownSegment(o *image.Object) (*os.File, error) {
	return makeSegment(o, 0, func(flags int) (int, error) { return unix.SysvShmGet(int(o.Key), int(o.Bytes), flags) })
}

// Without address randomization, the kernel's choice of an address is often where the segment belongs, or beside it.
func TestAttachAtNextFreeAddress(t *testing.T) {
	testenv.Root(t)
	const page, size = image.PageSize, 3 * image.PageSize
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	id, err := unix.SysvShmGet(unix.IPC_PRIVATE, size, 0o600)
	check(err)
	data, err := unix.SysvShmAttach(id, 0, 0)
	check(errors.Join(err, RemoveSegmentsOf(0, []int{id})))
	defer func() { check(unix.SysvShmDetach(data)) }()
	data[page] = 42
	var backing *os.File
	check(withSegment(id, func(link string) (err error) { backing, err = os.Open(link); return err }))
	defer backing.Close()
	tracer := parasite.NewTracer()
	defer tracer.Close()
	p, err := tracer.Launch(t.Context())
	check(err)
	defer func() { check(p.Kill()) }()

	for offset := uint64(0); offset < size; offset += page {
		next, err1 := p.First().Syscall(t.Context(), unix.SYS_SHMAT, uintptr(id), 0, 0)
		_, err2 := p.First().Syscall(t.Context(), unix.SYS_SHMDT, next)
		check(errors.Join(err1, err2))
		m, got := &image.Mapping{Offset: page}, make([]byte, 1)
		m.Start, m.End = uint64(next)+offset, uint64(next)+offset+page
		if err := errors.Join(Attach(t.Context(), p, m, id, 0, backing), p.ReadMemory(uintptr(m.Start), got)); err != nil || got[0] != 42 {
			t.Errorf("%d bytes after the next free address: read %d, %v", offset, got[0], err)
		}
	}
}
