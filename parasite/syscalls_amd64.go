package parasite

import "golang.org/x/sys/unix"

// sysPause waits for a signal. Not every architecture has pause(2).
const sysPause = unix.SYS_PAUSE

// idleCode is for { pause() }: mov $SYS_pause,%eax; syscall; jmp to the start.
var idleCode = []byte{0xb8, unix.SYS_PAUSE, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7}

// vdsoCalls are what functions of the vDSO ask the kernel for when they cannot tell by themselves. None of them waits, or changes anything.
var vdsoCalls = map[uint64]bool{
	unix.SYS_CLOCK_GETTIME: true, unix.SYS_CLOCK_GETRES: true, unix.SYS_GETTIMEOFDAY: true, unix.SYS_TIME: true,
	unix.SYS_GETCPU: true, unix.SYS_GETRANDOM: true,
}

// takeBack has a system call that is about to be made not be made yet: the instruction is still to come.
func (t *Thread) takeBack() error {
	t.regs.Rip -= uint64(len(syscallInstruction))
	t.regs.Rax, t.regs.Orig_rax = t.regs.Orig_rax, ^uint64(0)
	return t.writeRegisters(&t.regs)
}

// callNumber returns the number of the system call that a thread has entered.
func callNumber(regs *Registers) uint64 { return regs.Orig_rax }

// setExit makes a thread call exit(0) through the system call instruction at an address.
func setExit(regs *Registers, at uintptr) {
	regs.Rip, regs.Rax, regs.Orig_rax, regs.Rdi = uint64(at), unix.SYS_EXIT, ^uint64(0), 0
}

// successCode is exit_group(0).
var successCode = []byte{0xb8, unix.SYS_EXIT_GROUP, 0, 0, 0, 0x31, 0xff, 0x0f, 0x05}
