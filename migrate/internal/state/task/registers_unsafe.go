package task

import (
	"fmt"
	"unsafe"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/parasite"
)

// registerBytes is a copy of the registers as they stand in memory.
func registerBytes(regs *parasite.Registers) []byte {
	return append([]byte(nil), unsafe.Slice((*byte)(unsafe.Pointer(regs)), unsafe.Sizeof(*regs))...)
}

// RegistersOf is the inverse of registerBytes.
func RegistersOf(raw []byte) (parasite.Registers, error) {
	var regs parasite.Registers
	if len(raw) != int(unsafe.Sizeof(regs)) {
		return regs, fmt.Errorf("invalid register set size of %d bytes", len(raw))
	}
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&regs)), unsafe.Sizeof(regs)), raw)
	return regs, nil
}

// registersIn returns the registers of a snapshot, which have the same layout.
func registersIn(state *kstate.ThreadState) parasite.Registers {
	return *(*parasite.Registers)(unsafe.Pointer(&state.Registers))
}
