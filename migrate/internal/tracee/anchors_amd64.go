package tracee

// Anchors returns a stopped thread's thread pointer and the second argument of its system call.
func (p *Process) Anchors(tid int) []uint64 {
	regs := p.Stopped.Thread(tid).Registers()
	return []uint64{regs.Fs_base, regs.Rsi}
}
