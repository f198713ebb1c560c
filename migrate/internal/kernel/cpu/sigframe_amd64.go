package cpu

import (
	"encoding/binary"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// SignalFramesPortable reports whether sigreturn(2) on to correctly restores an
// XSAVE area that from has pushed on a stack. The kernel assumes its own layout,
// and ignores the extended state of an area larger than its own.
func SignalFramesPortable(from, to image.CPU) bool {
	if SameFormat(from, to) {
		return true
	}
	source, target := layoutOf(from), layoutOf(to)
	for component := range extended(from.XStateMask) {
		if source[component] != target[component] {
			return false
		}
	}
	return from.XStateBytes <= to.XStateBytes
}

// InSignalHandler reports whether stack, the memory from address up, holds the
// frame of a running signal handler. Stacks also contain stale frames, so a frame
// counts only if the thread now blocks more signals than the frame would restore.
// That misses handlers that block nothing (SA_NODEFER).
func InSignalHandler(stack []byte, address, blocked uint64) bool {
	// Offsets from the cs field of struct sigcontext (arch/x86/include/uapi/asm/sigcontext.h).
	const (
		oldMask, fpState, end = 24, 40, 48
		userCS, userSS        = 0x33, 0x2b
		fpMagic               = 0x46505853 // FP_XSTATE_MAGIC1
	)
	order := binary.LittleEndian
	for i := int(-address % 8); i+end <= len(stack); i += 8 {
		if order.Uint16(stack[i:]) != userCS || order.Uint16(stack[i+6:]) != userSS {
			continue
		}
		magic := order.Uint64(stack[i+fpState:]) + maskOffset - address
		if magic <= uint64(len(stack)-4) && order.Uint32(stack[magic:]) == fpMagic && blocked&^order.Uint64(stack[i+oldMask:]) != 0 {
			return true
		}
	}
	return false
}
