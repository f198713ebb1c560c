package task

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// System calls that newer architectures lack.
const (
	sysEpollWait = unix.SYS_EPOLL_WAIT
	sysPoll      = unix.SYS_POLL
	sysVfork     = unix.SYS_VFORK
)

// setCallNumber changes which system call a thread was interrupted in.
func setCallNumber(regs *parasite.Registers, nr uint64) { regs.Orig_rax = nr }

// RestartCall makes the kernel repeat the interrupted system call from its beginning.
func RestartCall(regs *parasite.Registers) { regs.Rax = ^uint64(parasite.RestartNoHand) + 1 }

// EndCall makes the interrupted system call return a result.
func EndCall(regs *parasite.Registers, result int64) {
	regs.Rax, regs.Orig_rax = uint64(result), ^uint64(0)
}
