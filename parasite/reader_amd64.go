package parasite

import (
	"encoding/binary"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Sizes in the protocol of [StartReader].
const (
	ReaderRequestBytes = 16
	ReaderHeaderBytes  = 24
	ReaderDataBytes    = 32 // one userfaultfd message, so that a read wakes at most one thread
)

func reader() //nolint:unused // its bytes are copied, from readerAddress
func readerAddress() uintptr

// StartReader starts a minimal process that reads from descriptors on behalf of
// the caller and logs what it has read. The data, and any descriptor that a read
// installs, therefore survive the caller's crash.
//
// The process has the given files as descriptors 0, 1 and so on, and is created in
// the cgroup whose directory is group. Descriptor 0 must be a SOCK_SEQPACKET socket.
// For each request on it, the process makes one system call, appends a record to
// descriptor 1, and replies with the same record. If it cannot append, it closes the socket.
//
//	offset  size  field (the request is the first three)
//	0       4     system call: read or close
//	4       4     descriptor
//	8       8     any value
//	16      8     result, or a negative errno
//	24      n     data, if the result n is positive
func StartReader(name string, group *os.File, files ...int) (int, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return 0, fmt.Errorf("starting %s: %w", name, err)
	}
	program := os.NewFile(uintptr(fd), name)
	defer program.Close()
	content := image()
	const entryField = 24 // e_entry, elf(5)
	copy(content[binary.LittleEndian.Uint64(content[entryField:])-launchBase:], codeAt(readerAddress()))
	if _, err := program.Write(content); err != nil {
		return 0, fmt.Errorf("starting %s: %w", name, err)
	}
	attr := &syscall.ProcAttr{Env: []string{}, Sys: &syscall.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(group.Fd())}}
	for _, fd := range files {
		attr.Files = append(attr.Files, uintptr(fd))
	}
	attr.Files = append(attr.Files, uintptr(fd)) // at its own number, one of the files could replace it
	pid, err := syscall.ForkExec(fmt.Sprintf("/proc/self/fd/%d", len(files)), []string{name}, attr)
	if err != nil {
		return 0, fmt.Errorf("starting %s: %w", name, err)
	}
	return pid, nil
}
