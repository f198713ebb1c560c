package kstate

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A TaskReader tells of threads what no file does, and no system call without changing it. Without BPF (no BTF, no
// permission, a kernel before 6.1) it knows of no thread. It may be used from any goroutine.
type TaskReader struct {
	program *ebpf.Program // nil: no BPF
}

// A Task is a thread as a TaskReader sees it.
type Task struct {
	// SessionKeyring is the keyring of its session (keyrings(7)); 0: its user's. Who asks for that has it from then on.
	SessionKeyring int
	PortLevel      int  // of iopl(2)
	Dispatches     bool // syscall user dispatch is on
}

// NewTaskReader loads the BPF program. The error says why there is none; the reader works all the same.
func NewTaskReader() (*TaskReader, error) {
	program, err := loadTaskIterator()
	if err != nil {
		return &TaskReader{}, fmt.Errorf("loading the BPF thread iterator: %w", err)
	}
	r := &TaskReader{program}
	if _, err := r.Tasks(procfs.Process{PID: os.Getpid()}); err != nil {
		program.Close()
		return &TaskReader{}, fmt.Errorf("testing the BPF thread iterator: %w", err)
	}
	return r, nil
}

// Close unloads the program.
func (r *TaskReader) Close() error {
	if r.program == nil {
		return nil
	}
	return r.program.Close()
}

const taskBytes = 24

// workUserDispatch is SYSCALL_WORK_SYSCALL_USER_DISPATCH (include/linux/thread_info.h).
const workUserDispatch = 1 << 5

// Tasks lists the threads of a process, in no order.
func (r *TaskReader) Tasks(p procfs.Process) ([]Task, error) {
	if r == nil || r.program == nil {
		return nil, nil
	}
	iterator, err := openTaskIterator(r.program.FD(), p.PID)
	if err != nil {
		return nil, fmt.Errorf("iterating over the threads of process %d: %w", p.PID, err)
	}
	defer iterator.Close()
	data, err := io.ReadAll(io.LimitReader(iterator, maxThreads*taskBytes))
	if err != nil {
		return nil, fmt.Errorf("iterating over the threads of process %d: %w", p.PID, err)
	}
	var all []Task
	for ; len(data) >= taskBytes; data = data[taskBytes:] {
		all = append(all, Task{
			SessionKeyring: int(binary.NativeEndian.Uint64(data)),
			PortLevel:      int(binary.NativeEndian.Uint64(data[8:])),
			Dispatches:     binary.NativeEndian.Uint64(data[16:])&workUserDispatch != 0,
		})
	}
	return all, nil
}

// loadTaskIterator loads the program
//
//	if (ctx->task)
//		bpf_seq_write(ctx->meta->seq, &{task->cred->session_keyring->serial, task->thread.iopl_emul, task->thread_info.syscall_work}, 24);
//
// in which what a null pointer leads to is 0.
func loadTaskIterator() (*ebpf.Program, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	const frame = -taskBytes
	instructions := asm.Instructions{
		// struct bpf_iter__task { meta, task }
		asm.LoadMem(asm.R7, asm.R1, 8, asm.DWord),
		asm.JEq.Imm(asm.R7, 0, "out"),
		asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord),
		asm.Mov.Imm(asm.R1, 0),
		asm.StoreMem(asm.RFP, frame, asm.R1, asm.DWord),
		asm.StoreMem(asm.RFP, frame+8, asm.R1, asm.DWord),
	}
	work, err := fieldOffset(types, "task_struct", "thread_info.syscall_work")
	if err != nil {
		return nil, err
	}
	instructions = append(instructions,
		asm.LoadMem(asm.R1, asm.R7, work, asm.DWord),
		asm.StoreMem(asm.RFP, frame+16, asm.R1, asm.DWord))
	// A kernel has keys, and I/O ports for programs, or not.
	if cred, err := fieldOffset(types, "cred", "session_keyring"); err == nil {
		task, err := fieldOffset(types, "task_struct", "cred")
		if err != nil {
			return nil, err
		}
		serial, err := fieldOffset(types, "key", "serial")
		if err != nil {
			return nil, err
		}
		instructions = append(instructions,
			asm.LoadMem(asm.R1, asm.R7, task, asm.DWord),
			asm.LoadMem(asm.R1, asm.R1, cred, asm.DWord),
			asm.LoadMem(asm.R1, asm.R1, serial, asm.Word),
			asm.StoreMem(asm.RFP, frame, asm.R1, asm.DWord))
	}
	if level, err := fieldOffset(types, "task_struct", "thread.iopl_emul"); err == nil {
		instructions = append(instructions,
			asm.LoadMem(asm.R1, asm.R7, level, asm.DWord),
			asm.StoreMem(asm.RFP, frame+8, asm.R1, asm.DWord))
	}
	instructions = append(instructions,
		asm.LoadMem(asm.R1, asm.R6, 0, asm.DWord), // struct bpf_iter_meta: seq is the first
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, frame),
		asm.Mov.Imm(asm.R3, taskBytes),
		asm.FnSeqWrite.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
		asm.Return())
	return kmem.Load(&ebpf.ProgramSpec{
		Name:         "pagurus_tasks",
		Type:         ebpf.Tracing,
		AttachType:   ebpf.AttachTraceIter,
		AttachTo:     "task",
		Instructions: instructions,
		License:      "Dual MIT/GPL",
	})
}
