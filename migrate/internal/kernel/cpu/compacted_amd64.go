package cpu

import (
	"bytes"
	"encoding/binary"
	"errors"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// More of the XSAVE area (Intel SDM volume 1, sections 10.5.1 and 13.4).
const (
	mxcsrOffset     = 24
	mxcsrMaskOffset = 28
	x87Offset       = 32
	xmmOffset       = 160
	xmmEnd          = 416
	formatOffset    = 520 // XCOMP_BV

	compacted = 1 << 63

	usesX87, usesSSE, usesAVX = 1, 2, 4

	initialControlWord = 0x37f
	initialMXCSR       = 0x1f80
)

// A localComponent is what CPUID says about one component.
type localComponent struct {
	size, offset uint32
	aligned      bool // to 64 bytes, in the compacted format
}

// localComponents caches CPUID, which traps in a virtual machine.
var localComponents = func() (all [64]func() localComponent) {
	for i := range all {
		all[i] = sync.OnceValue(func() localComponent {
			size, offset, flags := cpuidComponent(uint32(i))
			return localComponent{size, offset, flags&2 != 0}
		})
	}
	return all
}()

var errShortArea = errors.New("the kernel's XSAVE area is incomplete")

// Standardize converts an XSAVE area that this host's kernel has saved into what ptrace returns for
// the thread. The kernel keeps PKRU outside the area. The result reuses buffer if that is large enough.
func Standardize(buffer, saved []byte, pkru uint32, local image.CPU) ([]byte, error) {
	if len(saved) < extendedOffset || local.XStateBytes < extendedOffset {
		return nil, errShortArea
	}
	le := binary.LittleEndian
	inUse, format := le.Uint64(saved[inUseOffset:])&local.XStateMask, le.Uint64(saved[formatOffset:])
	state := append(buffer[:0], make([]byte, local.XStateBytes)...)
	le.PutUint16(state, initialControlWord)
	le.PutUint32(state[mxcsrOffset:], initialMXCSR)
	for _, part := range []struct{ uses, from, to uint64 }{
		{usesX87, 0, mxcsrOffset}, {usesSSE | usesAVX, mxcsrOffset, x87Offset}, {usesX87, x87Offset, xmmOffset}, {usesSSE, xmmOffset, xmmEnd},
	} {
		if inUse&part.uses != 0 {
			copy(state[part.from:part.to], saved[part.from:])
		}
	}
	le.PutUint64(state[maskOffset:], local.XStateMask)
	le.PutUint64(state[inUseOffset:], inUse)

	next := uint32(extendedOffset)
	for component := range extended((inUse | format) &^ compacted) {
		c := localComponents[component]()
		from := c.offset
		if format&compacted != 0 {
			if from = next; c.aligned {
				from = (next + 63) &^ 63
			}
			next = from + c.size
		}
		if inUse&(1<<component) == 0 {
			continue
		}
		data, room := slice(saved, at(from, c.size)), slice(state, at(c.offset, c.size))
		switch {
		case room == nil, data == nil && component != componentPKRU:
			return nil, errShortArea
		case component == componentPKRU:
			le.PutUint32(room, pkru)
		default:
			copy(room, data)
		}
	}
	return state, nil
}

// SameRegisters compares two areas in the standard format. It ignores whether a component with
// initial values is marked as in use, which can change whenever the thread runs.
func SameRegisters(a, b []byte) bool {
	return len(a) == len(b) && len(a) >= extendedOffset && bytes.Equal(a[:mxcsrMaskOffset], b[:mxcsrMaskOffset]) &&
		bytes.Equal(a[x87Offset:xmmEnd], b[x87Offset:xmmEnd]) && bytes.Equal(a[extendedOffset:], b[extendedOffset:])
}
