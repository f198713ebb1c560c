package tracee

// PC returns the program counter of a stopped thread.
func (p *Process) PC(tid int) uint64 { return p.Stopped.Thread(tid).Registers().Rip }

// SP returns the stack pointer of a stopped thread.
func (p *Process) SP(tid int) uint64 { return p.Stopped.Thread(tid).Registers().Rsp }
