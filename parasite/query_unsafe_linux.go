package parasite

import (
	"encoding/binary"
	"errors"
	"runtime"
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Reading /proc/PID/maps takes time for each mapping. Since Linux 6.11 a single one can be queried.

// procmapQuery is struct procmap_query (include/uapi/linux/fs.h).
type procmapQuery struct {
	_                    structs.HostLayout
	size, flags, addr    uint64
	start, end, vmaFlags uint64
	_, _, _              uint64 // page size, offset, inode
	_, _, nameBytes, _   uint32
	nameAddress, _       uint64
}

const (
	procmapQueryRequest = 0xc0686611 // PROCMAP_QUERY
	queryExecutable     = 0x04       // PROCMAP_QUERY_VMA_EXECUTABLE
	queryCoveringOrNext = 0x10       // PROCMAP_QUERY_COVERING_OR_NEXT_VMA
	atSysinfoEhdr       = 33         // AT_SYSINFO_EHDR (arch/x86/include/uapi/asm/auxvec.h)
)

func (p *Process) query(q *procmapQuery) error {
	fd, err := unix.Open(p.path("maps"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	q.size = uint64(unsafe.Sizeof(*q))
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), procmapQueryRequest, uintptr(unsafe.Pointer(q))); errno != 0 {
		return errno
	}
	return nil
}

// Unmapped reports whether a range is known to be free. It is false on a kernel that cannot tell cheaply.
func (p *Process) Unmapped(start, end uint64) bool {
	q := procmapQuery{addr: start, flags: queryCoveringOrNext}
	err := p.query(&q)
	return errors.Is(err, unix.ENOENT) || err == nil && q.start >= end
}

// queryVDSO finds the vDSO if it is where the auxiliary vector says.
func (p *Process) queryVDSO() (mapping, bool) {
	for auxv := readSmall(p.path("auxv")); len(auxv) >= 16; auxv = auxv[16:] {
		if binary.NativeEndian.Uint64(auxv) != atSysinfoEhdr {
			continue
		}
		name := new([8]byte)
		var pinned runtime.Pinner
		pinned.Pin(name)
		q := procmapQuery{
			addr: binary.NativeEndian.Uint64(auxv[8:]), flags: queryExecutable,
			nameBytes: uint32(len(name)), nameAddress: uint64(uintptr(unsafe.Pointer(name))),
		}
		err := p.query(&q)
		pinned.Unpin()
		return mapping{start: uintptr(q.start), end: uintptr(q.end), executable: true, name: "[vdso]"}, err == nil && unix.ByteSliceToString(name[:]) == "[vdso]"
	}
	return mapping{}, false
}

// readSmall reads the first KiB of a file of /proc; nothing after an error.
func readSmall(path string) []byte {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	content := make([]byte, 1<<10)
	n, _ := unix.Read(fd, content)
	return content[:max(n, 0)]
}
