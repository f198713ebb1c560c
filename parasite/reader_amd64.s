#include "textflag.h"

// func reader()
//
// The whole program of a process that StartReader starts. It is copied into the
// process's image and never called here. BX points to the record, below the stack pointer.
TEXT ·reader(SB), NOSPLIT|NOFRAME, $0-0
	MOVQ SP, BX
	SUBQ $1024, BX

loop:
	// read(0, record, 16)
	MOVQ $0, AX
	MOVQ $0, DI
	MOVQ BX, SI
	MOVQ $16, DX
	SYSCALL
	CMPQ AX, $16
	JNE  fail

	// record.result = syscall(record.number, record.fd, record.data, 32)
	MOVL  0(BX), AX
	MOVL  4(BX), DI
	LEAQ  24(BX), SI
	MOVQ  $32, DX
	SYSCALL
	MOVQ  AX, 16(BX)
	MOVQ  $24, DX
	TESTQ AX, AX
	JLE   log
	ADDQ  AX, DX

log:
	// write(1, record, size)
	MOVQ $1, AX
	MOVQ $1, DI
	MOVQ BX, SI
	SYSCALL
	CMPQ AX, DX
	JNE  fail

	// write(0, record, size)
	MOVQ $1, AX
	MOVQ $0, DI
	SYSCALL
	JMP  loop

fail:
	// close(0), and keep all other descriptors open
	MOVQ $3, AX
	MOVQ $0, DI
	SYSCALL

idle:
	MOVQ $34, AX // pause
	SYSCALL
	JMP  idle

	// How codeAt finds the end.
	QUAD $0x70616775727573cc

// func readerAddress() uintptr
TEXT ·readerAddress(SB), NOSPLIT, $0-8
	LEAQ ·reader(SB), AX
	MOVQ AX, ret+0(FP)
	RET
