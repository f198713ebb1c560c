package parasite

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A room is a stretch of zero bytes in an executable mapping of the target
// that nothing uses: the rest of the page behind the image of the vDSO or of a
// program's code. The executor stands there while the target has no memory of
// ours. It can be written (/proc/PID/mem reaches through the protection of a
// private mapping and makes a private copy of the page) but not by the target.
type room struct {
	addr uintptr
}

// Calls that fit into a room at once.
const roomCalls = 2

// roomBytes is what the executor, its slots and its calls need.
func roomBytes() int {
	return len(executorCode()) + int(slotsSize) + roomCalls*int(callSize)
}

// ErrNoRoom says that no executable mapping of the target has room for the executor.
var ErrNoRoom = errors.New("no executable mapping has room for system call injection")

// findRoom looks for room, in the vDSO first: every process has one, and no
// file is behind it. Memory without a name is none: it may be a compiler's, or
// what a dead tracer has left and the call is to unmap.
func (p *Process) findRoom() error {
	if p.room.addr != 0 {
		return nil
	}
	if m, ok := p.queryVDSO(); ok {
		if addr, ok := p.tailRoom(m); ok {
			p.room.addr = addr
			return nil
		}
	}
	path := p.path("maps")
	maps, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var candidates []mapping
	for line := range strings.Lines(string(maps)) {
		m, err := parseMapping(line)
		if err != nil {
			return fmt.Errorf("reading %s: %w", path, err)
		}
		switch {
		case m.name == "" || m.name == "[vsyscall]" || !m.executable || m.shared:
		case m.name == "[vdso]":
			candidates = append([]mapping{m}, candidates...)
		default:
			candidates = append(candidates, m)
		}
	}
	// There are few rooms, and each tracer that dies in a call leaves one used. Those come last: a signal's handler may yet return there.
	for _, find := range []func(mapping) (uintptr, bool){p.tailRoom, p.leftRoom} {
		for _, m := range candidates {
			if addr, ok := find(m); ok {
				p.room.addr = addr
				return nil
			}
		}
	}
	return fmt.Errorf("process %d: %w", p.pid, ErrNoRoom)
}

// A mapping is what findRoom needs of a line of /proc/PID/maps.
type mapping struct {
	start, end         uintptr
	executable, shared bool
	name               string
}

func parseMapping(line string) (mapping, error) {
	fields := strings.Fields(line)
	if len(fields) < 5 || len(fields[1]) < 4 {
		return mapping{}, fmt.Errorf("line %q", line)
	}
	from, to, _ := strings.Cut(fields[0], "-")
	start, err1 := strconv.ParseUint(from, 16, 64)
	end, err2 := strconv.ParseUint(to, 16, 64)
	if err := errors.Join(err1, err2); err != nil {
		return mapping{}, fmt.Errorf("line %q: %w", line, err)
	}
	if start >= end {
		return mapping{}, fmt.Errorf("line %q: invalid address range", line)
	}
	m := mapping{
		start: uintptr(start), end: uintptr(end),
		executable: fields[1][2] == 'x', shared: fields[1][3] == 's',
	}
	if len(fields) > 5 {
		m.name = fields[5]
	}
	return m, nil
}

// lastPage is that of a mapping, and its address; nil if it cannot be read.
func (p *Process) lastPage(m mapping) (page []byte, base uintptr) {
	page, base = make([]byte, pageSize), m.end-pageSize
	if m.end-m.start < pageSize || p.ReadMemory(base, page) != nil {
		return nil, 0
	}
	return page, base
}

// leftRoom finds the executor that a dead tracer has left at the end of a mapping.
func (p *Process) leftRoom(m mapping) (uintptr, bool) {
	page, base := p.lastPage(m)
	at := max(bytes.LastIndex(page, executorCode()), bytes.LastIndex(page, releasedExecutor()))
	last := at >= 0 && len(bytes.TrimRight(page, "\x00")) <= at+roomBytes() && at+roomBytes() <= len(page)
	return base + uintptr(at), last && p.outside(base+uintptr(at))
}

// tailRoom finds the zero bytes at the end of a mapping.
func (p *Process) tailRoom(m mapping) (uintptr, bool) {
	need := roomBytes()
	page, base := p.lastPage(m)
	if page == nil {
		return 0, false
	}
	used := len(bytes.TrimRight(page, "\x00"))
	if m.name == "[vdso]" {
		// What follows the loaded part are section headers that nobody reads at
		// run time, but they are not zero; leave them alone all the same.
		used = max(used, p.imageEnd(m)-int(m.end-m.start)+len(page))
	}
	// Keep the distance of a cache line from what is used.
	start := (max(used, 0) + 63) &^ 63
	if len(page)-start < need {
		return 0, false
	}
	return base + uintptr(start), true
}

// outside reports whether all threads are stopped, and none on its way through the executor in a room.
func (p *Process) outside(room uintptr) bool {
	for _, t := range p.threads {
		if uintptr(t.regs.PC())-room < uintptr(roomBytes()) {
			return false
		}
	}
	threads, err := os.ReadDir(p.path("task"))
	return err == nil && !slices.ContainsFunc(threads, func(e os.DirEntry) bool {
		tid, _ := strconv.Atoi(e.Name())
		return p.threads[tid] == nil && !p.workers[tid]
	})
}

// imageEnd is the size of an ELF image with its section headers.
func (p *Process) imageEnd(m mapping) int {
	header := make([]byte, elfHeaderBytes)
	if p.ReadMemory(m.start, header) != nil {
		return 0
	}
	return elfEnd(header, uint64(m.end-m.start))
}

const elfHeaderBytes = 64

// elfEnd is the size that an ELF header tells of, 0 if it makes no sense in so
// many bytes.
func elfEnd(header []byte, limit uint64) int {
	if !bytes.HasPrefix(header, []byte("\x7fELF")) {
		return 0
	}
	// e_shoff, e_shentsize, e_shnum of Elf64_Ehdr (elf(5)).
	offset := binary.LittleEndian.Uint64(header[0x28:])
	size := uint64(binary.LittleEndian.Uint16(header[0x3a:])) * uint64(binary.LittleEndian.Uint16(header[0x3c:]))
	if offset > limit {
		return 0
	}
	return int(offset + size)
}

// callInRoom makes up to roomCalls system calls that need no memory.
func (t *Thread) callInRoom(ctx callContext, calls []Call) error {
	p := t.process
	mask, err := t.SignalMask()
	if err != nil {
		return err
	}
	if err := p.findRoom(); err != nil {
		return err
	}
	code := executorCode()
	content := make([]byte, roomBytes())
	copy(content, code)
	array := content[len(code)+int(slotsSize):]
	for i := range calls {
		copy(array[i*int(callSize):], bytesOf(&callABI{nr: calls[i].Nr, args: calls[i].Args}))
	}
	back := t.beforeCall()
	slots := slotsFor(&back, mask)
	copy(content[len(code):], bytesOf(&slots))
	if err := p.WriteMemory(p.room.addr, content); err != nil {
		return err
	}
	e := execution{
		code:  p.room.addr,
		slots: p.room.addr + uintptr(len(code)),
		calls: p.room.addr + uintptr(len(code)) + slotsSize,
		mask:  mask,
	}
	err = t.follow(ctx, e, calls)
	clear(content)
	return errors.Join(err, p.WriteMemory(p.room.addr, content))
}

// failed is the error in the result of a system call, or 0.
func failed(result uintptr) unix.Errno {
	if e := -int64(result); e > 0 && e < 4096 {
		return unix.Errno(e)
	}
	return 0
}
