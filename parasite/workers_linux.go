package parasite

import (
	"golang.org/x/sys/unix"
)

// dismissWorker detaches from a thread that has just stopped if it is an io_uring worker or SQPOLL
// thread. These run only kernel code, and must keep running for their requests to complete. The
// kernel gives them neither an instruction pointer nor a stack (copy_thread, arch/x86/kernel/process.c).
func (p *Process) dismissWorker(t *Thread) (bool, error) {
	// The registers of a thread in 32-bit code have a shorter layout, which leaves these two fields zero too.
	if p.launched || !t.Runs64Bit() || t.regs.PC() != 0 || t.regs.Rsp != 0 {
		return false, nil
	}
	if p.workers == nil {
		p.workers = make(map[int]bool)
	}
	p.workers[t.tid] = true
	return true, ptrace(unix.PTRACE_DETACH, t.tid, 0, 0)
}
