package kmem

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"regexp"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"
)

// Pages knows where the content of a page lies that the kernel has by its struct page, as in a socket's queues. Of x86-64 no
// symbol tells it that every kernel has (vmemmap_base, page_offset_base, arch/x86/include/asm/page_64_types.h; both are random). So a
// page of our own is looked for in both places.
//
//	struct page = pages  + size · number       (sparse memory with a virtual map)
//	content     = memory + 4096 · number       (the direct map)
type Pages struct {
	pages, memory, size uint64
}

const pageBytes = 4096

// unaccepted is what /proc/meminfo says while a confidential guest has memory that it must not touch yet.
var unaccepted = regexp.MustCompile(`Unaccepted: +[1-9]`)

// NewPages looks for a page. The caller needs CAP_SYS_ADMIN, which may know its number (/proc/PID/pagemap).
func NewPages(types *btf.Spec, m *Memory) (*Pages, error) {
	if memory, err := os.ReadFile("/proc/meminfo"); err != nil || unaccepted.Match(memory) {
		return nil, errors.Join(fmt.Errorf("cannot search kernel memory on a machine with unaccepted memory: %w", errors.ErrUnsupported), err)
	}
	p := &Pages{}
	err := p.find(types, m)
	for try := 0; errors.Is(err, unix.EAGAIN) && try < 10; try++ {
		err = p.find(types, m)
	}
	if err != nil {
		return nil, fmt.Errorf("locating a page in kernel memory: %w", err)
	}
	return p, nil
}

// Address is where the content lies.
func (p *Pages) Address(page uint64) uint64 { return p.memory + (page-p.pages)/p.size*pageBytes }

func (p *Pages) find(types *btf.Spec, m *Memory) error {
	own, err := unix.Mmap(-1, 0, pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(own) }()
	_, _ = rand.Read(own)
	if err := unix.Mlock(own); err != nil { // or it may get another number
		return err
	}
	number, err := numberOf(own)
	if err != nil {
		return err
	}
	var s *btf.Struct
	if err := types.TypeByName("page", &s); err != nil {
		return err
	}
	p.size = uint64(s.Size)
	heap, page, err := spliced(types, m, own)
	if err != nil {
		return err
	}
	if now, err := numberOf(own); err != nil || now != number { // the kernel has just moved it
		return errors.Join(err, unix.EAGAIN)
	}
	p.pages = page - p.size*number
	// The heap is in the direct map, which begins at a multiple of a GiB.
	const gib = 1 << 30
	some := make([]byte, 64)
	for begin := heap &^ (gib - 1); begin>>47 == 1<<17-1 && begin > heap-1<<46; begin -= gib {
		if m.Read(begin+number*pageBytes, some) == nil && bytes.Equal(some, own[:len(some)]) {
			p.memory = begin
			return nil
		}
	}
	return errors.New("it is not in the direct map")
}

// numberOf is the frame of physical memory that a page of this process has.
func numberOf(page []byte) (uint64, error) {
	pagemap, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return 0, err
	}
	defer pagemap.Close()
	entry := make([]byte, 8)
	if _, err := pagemap.ReadAt(entry, int64(addressOf(page)/pageBytes*8)); err != nil {
		return 0, err
	}
	const mask = 1<<55 - 1
	if number := binary.NativeEndian.Uint64(entry) & mask; number != 0 {
		return number, nil
	}
	return 0, unix.EPERM
}

// spliced puts a page into a pipe, and reads where the pipe's buffers are in the heap, and which struct page is in the first.
func spliced(types *btf.Spec, m *Memory, page []byte) (heap, is uint64, err error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return 0, 0, err
	}
	defer unix.Close(ends[0])
	defer unix.Close(ends[1])
	if err := vmsplice(ends[1], page); err != nil {
		return 0, 0, fmt.Errorf("vmsplice: %w", err)
	}
	at, err := m.Private(ends[1])
	for _, member := range [][2]string{{"pipe_inode_info", "bufs"}, {"pipe_buffer", "page"}} {
		var s *btf.Struct
		if err == nil {
			err = types.TypeByName(member[0], &s)
		}
		if err != nil {
			return 0, 0, err
		}
		f, ok := Find(s, member[1])
		if !ok {
			return 0, 0, fmt.Errorf("struct %s has no %s", member[0], member[1])
		}
		pointer := make([]byte, 8)
		err = m.Read(at+uint64(f.Offset()), pointer)
		heap, at = at, binary.NativeEndian.Uint64(pointer)
	}
	return heap, at, err
}
