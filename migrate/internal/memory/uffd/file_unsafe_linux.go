package uffd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A File is a userfaultfd.
type File struct {
	file *os.File
	raw  syscall.RawConn
}

// New takes over a non-blocking userfaultfd that has been enabled.
func New(fd int) *File {
	file := os.NewFile(uintptr(fd), "userfaultfd")
	raw, _ := file.SyscallConn() // fails only for a nil file
	return &File{file, raw}
}

// Enable takes over a new non-blocking userfaultfd. It closes it on failure.
func Enable(fd int, features Features) (*File, error) {
	if err := ioctl(uintptr(fd), uffdioAPI, &args{words: [5]uint64{uffdAPI, uint64(features)}}); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("enabling a userfaultfd: %w", err)
	}
	return New(fd), nil
}

// Probe reports whether this kernel has the features.
func Probe(features Features) error {
	fd, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK, 0, 0)
	if errno != 0 {
		return fmt.Errorf("creating a userfaultfd: %w", errno)
	}
	f, err := Enable(int(fd), features)
	if err != nil {
		return err
	}
	return f.Close()
}

// Close closes the descriptor. Closing the last one unregisters all ranges, whose missing pages then read as zero.
func (f *File) Close() error { return f.file.Close() }

// FD returns the descriptor, which is valid until Close.
func (f *File) FD() (fd int) {
	fd = -1
	_ = f.raw.Control(func(own uintptr) { fd = int(own) })
	return fd
}

// Watch calls ready once, and again whenever a message is queued, until the file is closed.
// Close waits for a call in progress.
func (f *File) Watch(ready func()) {
	_ = f.raw.Read(func(uintptr) bool { ready(); return false })
}

// Readable reports whether a message is queued.
func (f *File) Readable() bool {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(f.FD()), Events: unix.POLLIN}}, 0)
		if err != unix.EINTR {
			return n > 0
		}
	}
}

// Register has accesses to the missing pages of a range reported.
func (f *File) Register(r image.AddressRange) error {
	return f.ioctl(uffdioRegister, &args{words: [5]uint64{r.Start, r.Bytes(), registerModeMissing}})
}

// Unregister undoes Register, which Close does only for the last descriptor. Ranges that are gone are ignored.
func (f *File) Unregister(ranges []image.AddressRange) {
	for _, r := range ranges {
		_ = f.ioctl(uffdioUnregister, &args{words: [5]uint64{r.Start, r.Bytes()}})
	}
}

// Copy places pages that are missing and wakes their waiters. If it places only some, it returns their size and no error.
func (f *File) Copy(addr uint64, content []byte) (uint64, error) {
	var pin runtime.Pinner
	pin.Pin(&content[0])
	defer pin.Unpin()
	a := args{words: [5]uint64{addr, uint64(uintptr(unsafe.Pointer(&content[0]))), uint64(len(content))}}
	err := f.ioctl(uffdioCopy, &a)
	if copied := int64(a.words[4]); copied > 0 {
		return uint64(copied), nil
	}
	return 0, err
}

// Zero maps the zero page at a missing page and wakes its waiters.
func (f *File) Zero(addr uint64) error {
	return f.ioctl(uffdioZeropage, &args{words: [5]uint64{addr, image.PageSize}})
}

// Wake has the threads that wait for a range repeat their accesses.
func (f *File) Wake(r image.AddressRange) error {
	return f.ioctl(uffdioWake, &args{words: [5]uint64{r.Start, r.Bytes()}})
}

// Changing reports whether the address space has changed in a way whose event is not complete.
// The kernel checks that before it validates a request (mmap_changing, fs/userfaultfd.c).
func (f *File) Changing() bool {
	return f.ioctl(uffdioZeropage, &args{}) == unix.EAGAIN //nolint:errorlint // a plain errno
}

// Registered reports whether a page of anonymous memory is registered. The answer is unknown during a change.
// UFFDIO_CONTINUE has no effect on such memory, but looks up the mapping before it fails.
func (f *File) Registered(addr uint64) (registered, known bool) {
	err := f.ioctl(uffdioContinue, &args{words: [5]uint64{addr, image.PageSize}})
	registered = errors.Is(err, unix.EINVAL)
	return registered, (registered || errors.Is(err, unix.ENOENT)) && !f.Changing()
}

func (f *File) ioctl(request uintptr, a *args) (err error) {
	if closed := f.raw.Control(func(fd uintptr) { err = ioctl(fd, request, a) }); closed != nil {
		return unix.EBADF
	}
	return err
}

func ioctl(fd, request uintptr, a *args) error {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, request, uintptr(unsafe.Pointer(a))); errno {
		case 0:
			return nil
		case unix.EINTR:
		default:
			return errno
		}
	}
}

// A Message is a page fault or an event.
type Message struct {
	Event uint8
	Args  [3]uint64
}

// Parse decodes the first MessageBytes of what was read from a userfaultfd.
func Parse(data []byte) Message {
	m := Message{Event: data[0]}
	for i := range m.Args {
		m.Args[i] = binary.NativeEndian.Uint64(data[8+8*i:])
	}
	return m
}
