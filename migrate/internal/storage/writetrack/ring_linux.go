package writetrack

import "github.com/cilium/ebpf/asm"

// harmlessRequests are the io_uring operations that write neither to a file nor to pinned memory (include/uapi/linux/io_uring.h).
var harmlessRequests = []int32{
	0,  // IORING_OP_NOP
	6,  // IORING_OP_POLL_ADD
	7,  // IORING_OP_POLL_REMOVE
	11, // IORING_OP_TIMEOUT
	12, // IORING_OP_TIMEOUT_REMOVE
	14, // IORING_OP_ASYNC_CANCEL
	29, // IORING_OP_EPOLL_CTL
}

// requestTracepoints are the names of the tracepoint for each submitted request, since Linux 6.3 and before.
var requestTracepoints = []string{"io_uring_submit_req", "io_uring_submit_sqe"}

// request is the program for that tracepoint. It runs before the request does, also in an SQPOLL thread.
func (a *assembler) request() {
	a.emit(asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord))
	a.member(asm.R9, asm.R6, "io_kiocb", "opcode", asm.Byte)
	a.emit(asm.JNE.Imm(asm.R0, 0, "untraced"))
	for _, opcode := range harmlessRequests {
		a.emit(asm.JEq.Imm(asm.R9, opcode, "exit"))
	}
	a.label("untraced")
	a.inTree("exit")
	a.count(untraced)
	a.label("exit")
	a.emit(asm.Return())
}
