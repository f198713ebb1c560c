#include "textflag.h"

// func cpuidComponent(component uint32) (size, offset, flags uint32)
//
// ABI0: arguments and results are on the stack.
TEXT ·cpuidComponent(SB), NOSPLIT, $0-20
	MOVL $0xd, AX
	MOVL component+0(FP), CX
	CPUID
	MOVL AX, size+8(FP)
	MOVL BX, offset+12(FP)
	MOVL CX, flags+16(FP)
	RET
