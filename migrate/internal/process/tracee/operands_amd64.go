package tracee

// ThreadPointer returns the base of a stopped thread's thread-local storage.
func (p *Process) ThreadPointer(tid int) uint64 { return p.Stopped.Thread(tid).Registers().Fs_base }

// Operands returns the values that a stopped thread may use as addresses when it continues: its
// general registers, those saved in signal frames within stackBytes above its stack pointer, and,
// unless it is in a system call, the words next to its stack pointer.
func (p *Process) Operands(tid int, stackBytes uint64) ([]uint64, error) {
	const redZone, spillWords = 128, 48
	r := p.Stopped.Thread(tid).Registers()
	values := []uint64{r.Rax, r.Rbx, r.Rcx, r.Rdx, r.Rsi, r.Rdi, r.Rbp, r.R8, r.R9, r.R10, r.R11, r.R12, r.R13, r.R14, r.R15}
	if stackBytes == 0 {
		return values, nil
	}
	stack, err := p.ReadWords(r.Rsp&^7, int(stackBytes/8))
	if err != nil {
		return nil, err
	}
	if int64(r.Orig_rax) < 0 {
		below, err := p.ReadWords(r.Rsp&^7-redZone, redZone/8)
		if err != nil {
			return nil, err
		}
		values = append(append(values, below...), stack[:min(len(stack), spillWords)]...)
	}
	// struct sigcontext has 16 general registers, RIP, the flags and then the segments (arch/x86/include/uapi/asm/sigcontext.h).
	const general, segmentsAt, codeSegment, stackSegment = 16, 18, 0x33, 0x2b
	for i := segmentsAt; i < len(stack); i++ {
		if stack[i]&0xffff == codeSegment && stack[i]>>48 == stackSegment {
			values = append(values, stack[i-segmentsAt:][:general]...)
		}
	}
	return values, nil
}
