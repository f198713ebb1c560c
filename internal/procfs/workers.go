package procfs

import "slices"

// ProgramThreads lists the threads of the process without io_uring's worker and SQPOLL threads.
func (p Process) ProgramThreads() ([]int, error) {
	const ioWorker = 0x00000010 // PF_IO_WORKER
	tids, err := p.Threads()
	return slices.DeleteFunc(tids, func(tid int) bool {
		if tid == p.PID {
			return false
		}
		stat, err := p.ThreadStat(tid)
		return err != nil || stat.Flags&ioWorker != 0
	}), err
}
