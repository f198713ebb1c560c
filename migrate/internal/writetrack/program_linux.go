package writetrack

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

const (
	fmodeWrite   = 0x2 // FMODE_WRITE, include/linux/fs.h
	ringNoWakeup = 1   // BPF_RB_NO_WAKEUP, include/uapi/linux/bpf.h

	// maxSubmitted bounds the loop over the requests of one io_submit.
	maxSubmitted = 256
)

// Stack words below the event.
const (
	slotScratch int16 = -eventBytes - 8*(iota+1)
	slotThread
	slotRequests // the array that io_submit was given
	slotCount    // its length
)

// Counters of dropped events.
const (
	lostWrites = iota
	lostMappings
)

// An assembler builds one program. R6 points to the caller's registers, R7
// walks kernel structures, R8 is a descriptor, and R9 the system call's number.
type assembler struct {
	*Tracker
	types *btf.Spec
	code  asm.Instructions
	err   error
}

func (a *assembler) emit(code ...asm.Instruction) { a.code = append(a.code, code...) }
func (a *assembler) label(name string)            { a.emit(asm.Mov.Imm(asm.R0, 0).WithSymbol(name)) }

func (a *assembler) load(to asm.Register, slot int16) {
	a.emit(asm.LoadMem(to, asm.RFP, slot, asm.DWord))
}

func (a *assembler) store(slot int16, from asm.Register) {
	a.emit(asm.StoreMem(asm.RFP, slot, from, asm.DWord))
}

func (a *assembler) address(to asm.Register, slot int16) {
	a.emit(asm.Mov.Reg(to, asm.RFP), asm.Add.Imm(to, int32(slot)))
}

// read copies from the address in R3 to the stack. A failure leaves zeros.
func (a *assembler) read(helper asm.BuiltinFunc, slot int16, bytes int) {
	a.address(asm.R1, slot)
	a.emit(asm.Mov.Imm(asm.R2, int32(bytes)), helper.Call())
}

// member loads a member of the kernel structure that from points to.
func (a *assembler) member(to, from asm.Register, structure, name string, size asm.Size) {
	var s *btf.Struct
	if err := a.types.TypeByName(structure, &s); err != nil {
		a.err = errors.Join(a.err, err)
		return
	}
	field, ok := kmem.Find(s, name)
	if !ok {
		a.err = errors.Join(a.err, fmt.Errorf("struct %s has no member %s", structure, name))
	}
	a.emit(asm.Mov.Reg(asm.R3, from), asm.Add.Imm(asm.R3, int32(field.Offset())))
	a.read(asm.FnProbeReadKernel, slotScratch, size.Sizeof())
	a.emit(asm.LoadMem(to, asm.RFP, slotScratch, size))
}

// record stores a member of the structure in R7 in the event.
func (a *assembler) record(slot int16, structure, name string, size asm.Size) {
	a.member(asm.R1, asm.R7, structure, name, size)
	a.store(slot, asm.R1)
}

func (a *assembler) argument(to asm.Register, n int) {
	a.member(to, asm.R6, "pt_regs", argumentRegisters[n], asm.DWord)
}

func (a *assembler) recordArguments() {
	for n := range argumentRegisters {
		a.argument(asm.R1, n)
		a.store(slotArguments+int16(8*n), asm.R1)
	}
}

func (a *assembler) beginEvent() {
	a.emit(asm.Mov.Imm(asm.R1, 0))
	for slot := slotDevice; slot < slotArguments; slot += 8 {
		a.store(slot, asm.R1)
	}
	a.store(slotNumber, asm.R9)
}

// recordFile describes descriptor R8, or jumps if it is not a writable regular file.
func (a *assembler) recordFile(otherwise string) {
	a.emit(asm.FnGetCurrentTask.Call())
	a.member(asm.R7, asm.R0, "task_struct", "files", asm.DWord)
	a.member(asm.R7, asm.R7, "files_struct", "fdt", asm.DWord)
	a.member(asm.R1, asm.R7, "fdtable", "max_fds", asm.Word)
	a.emit(asm.Mov.Reg32(asm.R8, asm.R8), asm.JGE.Reg(asm.R8, asm.R1, otherwise))
	a.member(asm.R3, asm.R7, "fdtable", "fd", asm.DWord)
	a.emit(asm.LSh.Imm(asm.R8, 3), asm.Add.Reg(asm.R3, asm.R8))
	a.read(asm.FnProbeReadKernel, slotAfter, 8)
	a.load(asm.R7, slotAfter)
	a.member(asm.R8, asm.R7, "file", "f_inode", asm.DWord)
	a.member(asm.R1, asm.R8, "inode", "i_mode", asm.Half)
	a.emit(asm.And.Imm(asm.R1, unix.S_IFMT), asm.JNE.Imm(asm.R1, unix.S_IFREG, otherwise))
	a.member(asm.R1, asm.R7, "file", "f_mode", asm.Word)
	a.emit(asm.And.Imm(asm.R1, fmodeWrite), asm.JEq.Imm(asm.R1, 0, otherwise))
	a.record(slotFlags, "file", "f_flags", asm.Word)
	a.record(slotBefore, "file", "f_pos", asm.DWord)
	a.emit(asm.Mov.Reg(asm.R7, asm.R8))
	a.record(slotInode, "inode", "i_ino", asm.DWord)
	a.record(slotSize, "inode", "i_size", asm.DWord)
	a.member(asm.R7, asm.R7, "inode", "i_sb", asm.DWord)
	a.record(slotDevice, "super_block", "s_dev", asm.Word)
}

// call calls a helper whose first arguments are a map and a stack address.
func (a *assembler) call(helper asm.BuiltinFunc, m *ebpf.Map, slot int16) {
	a.address(asm.R2, slot)
	a.emit(asm.LoadMapPtr(asm.R1, m.FD()), helper.Call())
}

func (a *assembler) output() {
	a.emit(asm.Mov.Imm(asm.R3, eventBytes), asm.Mov.Imm(asm.R4, ringNoWakeup))
	a.call(asm.FnRingbufOutput, a.ring, slotDevice)
	a.emit(asm.JNE.Imm(asm.R0, 0, "lost"))
}

// finish defines the labels "lost" and "exit".
func (a *assembler) finish() {
	a.label("lost")
	a.emit(
		asm.LoadMapValue(asm.R1, a.dropped.FD(), 8*lostWrites),
		asm.JNE.Imm(asm.R9, unix.SYS_MMAP, "count"),
		asm.LoadMapValue(asm.R1, a.dropped.FD(), 8*lostMappings),
		asm.Mov.Imm(asm.R2, 1).WithSymbol("count"),
		asm.AddAtomic.Mem(asm.R1, asm.R2, asm.DWord, 0),
	)
	a.label("exit")
	a.emit(asm.Return())
}

// enter is the program for sys_enter(regs, number). It resolves the descriptor
// now, because another thread may close it before the call returns.
func (a *assembler) enter() {
	a.emit(asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord), asm.LoadMem(asm.R9, asm.R1, 8, asm.DWord))
	for number := range descriptorArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, fmt.Sprint("call", number)))
	}
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_IO_SUBMIT, "submit"), asm.Ja.Label("exit"))
	for number, n := range descriptorArgument {
		a.label(fmt.Sprint("call", number))
		if number == unix.SYS_MMAP {
			a.argument(asm.R1, 3)
			a.emit(asm.And.Imm(asm.R1, unix.MAP_SHARED|unix.MAP_ANONYMOUS), asm.JNE.Imm(asm.R1, unix.MAP_SHARED, "exit"))
		}
		a.argument(asm.R8, n)
		a.emit(asm.Ja.Label("file"))
	}
	a.label("file")
	a.beginEvent()
	a.recordFile("exit")
	a.recordArguments()
	a.emit(asm.FnGetCurrentPidTgid.Call())
	a.store(slotThread, asm.R0)
	a.address(asm.R3, slotDevice)
	a.emit(asm.Mov.Imm(asm.R4, unix.BPF_ANY))
	a.call(asm.FnMapUpdateElem, a.calls, slotThread)
	a.emit(asm.JEq.Imm(asm.R0, 0, "exit"), asm.Ja.Label("lost"))
	a.submit()
	a.finish()
}

// submit reports each write of io_submit(context, count, requests). R6 counts them.
func (a *assembler) submit() {
	a.label("submit")
	a.beginEvent()
	a.argument(asm.R1, 1)
	a.store(slotCount, asm.R1)
	a.argument(asm.R1, 2)
	a.store(slotRequests, asm.R1)
	a.emit(asm.Mov.Imm(asm.R6, 0))
	a.label("request")
	a.load(asm.R1, slotCount)
	a.emit(asm.JSGE.Reg(asm.R6, asm.R1, "exit"), asm.JGE.Imm(asm.R6, maxSubmitted, "lost"))
	a.load(asm.R1, slotRequests)
	a.emit(asm.Mov.Reg(asm.R3, asm.R6), asm.LSh.Imm(asm.R3, 3), asm.Add.Reg(asm.R3, asm.R1), asm.Add.Imm(asm.R6, 1))
	a.read(asm.FnProbeReadUser, slotScratch, 8)
	a.load(asm.R3, slotScratch)
	a.read(asm.FnProbeReadUser, slotArguments, 8*len(argumentRegisters))
	a.emit(
		asm.JNE.Imm(asm.R0, 0, "lost"),
		asm.LoadMem(asm.R1, asm.RFP, slotArguments+iocbOpcode, asm.Half),
		asm.JEq.Imm(asm.R1, iocbWrite, "write"), asm.JNE.Imm(asm.R1, iocbWritev, "request"),
		asm.LoadMem(asm.R8, asm.RFP, slotArguments+iocbDescriptor, asm.Word).WithSymbol("write"),
	)
	a.recordFile("request")
	a.output()
	a.emit(asm.Ja.Label("request"))
}

// exit is the program for sys_exit(regs, result).
func (a *assembler) exit() {
	a.emit(asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord), asm.LoadMem(asm.R8, asm.R1, 8, asm.DWord))
	a.member(asm.R9, asm.R6, "pt_regs", numberRegister, asm.DWord)
	for number := range descriptorArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, "entered"))
	}
	a.emit(asm.JSLT.Imm(asm.R8, 0, "exit"))
	for number := range openFlagsArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, "path"))
	}
	a.emit(asm.JNE.Imm(asm.R9, unix.SYS_TRUNCATE, "exit"))

	a.label("path")
	a.beginEvent()
	a.recordArguments()
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_TRUNCATE, "output"))
	a.recordFile("exit")
	a.emit(asm.Ja.Label("filter"))

	a.label("entered")
	a.emit(asm.FnGetCurrentPidTgid.Call())
	a.store(slotThread, asm.R0)
	a.call(asm.FnMapLookupElem, a.calls, slotThread)
	a.emit(asm.JEq.Imm(asm.R0, 0, "exit"), asm.Mov.Reg(asm.R3, asm.R0))
	a.read(asm.FnProbeReadKernel, slotDevice, eventBytes)
	a.call(asm.FnMapDeleteElem, a.calls, slotThread)
	a.store(slotResult, asm.R8)
	a.load(asm.R7, slotAfter)
	a.record(slotAfter, "file", "f_pos", asm.DWord)
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_MMAP, "output")) // it also matters if the file is watched only later

	a.label("filter")
	a.call(asm.FnMapLookupElem, a.watched, slotDevice)
	a.emit(asm.JEq.Imm(asm.R0, 0, "exit"))
	a.label("output")
	a.output()
	a.emit(asm.Ja.Label("exit"))
	a.finish()
}
