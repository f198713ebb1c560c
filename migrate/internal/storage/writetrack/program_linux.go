package writetrack

import (
	"fmt"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// enter is the program for sys_enter(regs, number). It resolves the descriptor
// now, because another thread may close it before the call returns.
func (a *assembler) enter() {
	a.emit(asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord), asm.LoadMem(asm.R9, asm.R1, 8, asm.DWord))
	for number := range descriptorArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, fmt.Sprint("call", number)))
	}
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_IO_SUBMIT, "submit"), asm.JNE.Imm(asm.R9, unix.SYS_LSEEK, "exit"))
	a.seek()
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
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_IOCTL, "ioctl"))
	a.recordFile("exit", false)
	a.loadSeeks()
	a.store(slotSeeks, asm.R1)
	a.emit(asm.Ja.Label("save"))
	a.label("ioctl")
	a.recordFile("exit", true)
	a.label("save")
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

// seek counts an lseek on a writable file, and exits. Both programs do so, so that a write
// at the file position notices an lseek that began or ended while it ran.
func (a *assembler) seek() {
	moves := a.local()
	a.argument(asm.R1, 2)
	a.emit(asm.JNE.Imm(asm.R1, unix.SEEK_CUR, moves))
	a.argument(asm.R1, 1)
	a.emit(asm.JEq.Imm(asm.R1, 0, "exit"))
	a.label(moves)
	a.argument(asm.R8, 0)
	a.findFile("exit", false)
	a.emit(asm.Mov.Imm(asm.R1, 0))
	a.store(slotScratch, asm.R1)
	a.address(asm.R3, slotScratch)
	a.emit(asm.Mov.Imm(asm.R4, unix.BPF_NOEXIST))
	a.call(asm.FnMapUpdateElem, a.seeks, slotAfter)
	a.call(asm.FnMapLookupElem, a.seeks, slotAfter)
	a.emit(asm.JEq.Imm(asm.R0, 0, "lost"))
	a.increment(asm.R0)
	a.emit(asm.Ja.Label("exit"))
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
	a.recordFile("request", false)
	a.output()
	a.emit(asm.Ja.Label("request"))
}

// exit is the program for sys_exit(regs, result). R8 is the result until a descriptor is resolved.
func (a *assembler) exit() {
	a.emit(asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord), asm.LoadMem(asm.R8, asm.R1, 8, asm.DWord))
	a.member(asm.R9, asm.R6, "pt_regs", numberRegister, asm.Word)
	a.emit(asm.JEq.Imm32(asm.R9, -1, "exit"), asm.JGT.Imm(asm.R9, lastReviewed, "unknown"), asm.FnGetCurrentTask.Call()) // -1: sigreturn
	a.member(asm.R1, asm.R0, "task_struct", statusMember, asm.Word)
	a.emit(asm.JSet.Imm(asm.R1, statusCompat, "unknown"))
	for number := range descriptorArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, "entered"))
	}
	for label, numbers := range map[string][]int32{"alter": alteringCalls, "unnotified": unnotifiedCalls, "untraced": untracedCalls} {
		for _, number := range numbers {
			a.emit(asm.JEq.Imm(asm.R9, number, label))
		}
	}
	if !a.seesRequests {
		a.emit(asm.JEq.Imm(asm.R9, unix.SYS_IO_URING_ENTER, "untraced"))
	}
	a.emit(asm.JSLT.Imm(asm.R8, 0, "exit"), asm.JEq.Imm(asm.R9, unix.SYS_TRUNCATE, "plain"), asm.JEq.Imm(asm.R9, unix.SYS_CREAT, "emptied"))
	for number := range openFlagsArgument {
		a.emit(asm.JEq.Imm(asm.R9, number, fmt.Sprint("open", number)))
	}
	a.emit(asm.JNE.Imm(asm.R9, unix.SYS_LSEEK, "exit"))
	a.seek()
	a.opened()
	a.entered()
	a.altered()
	for label, counter := range map[string]uint32{"unknown": lostMappings, "unnotified": unnotified, "untraced": untraced} {
		a.label(label)
		a.emit(asm.JEq.Imm(asm.R8, -int32(unix.ENOSYS), "exit"), asm.JEq.Imm(asm.R8, -int32(unix.EPERM), "exit"))
		a.inTree("exit")
		a.count(counter)
	}

	a.label("plain") // the event has no file
	a.beginEvent()
	a.recordArguments()
	a.emit(asm.Ja.Label("output"))
	a.label("filter")
	a.call(asm.FnMapLookupElem, a.watched, slotDevice)
	a.emit(asm.JEq.Imm(asm.R0, 0, "exit"))
	a.label("output")
	a.output()
	a.emit(asm.Ja.Label("exit"))
	a.finish()
}

// opened reports O_TRUNC, which takes effect with O_RDONLY too.
func (a *assembler) opened() {
	for number, n := range openFlagsArgument {
		a.label(fmt.Sprint("open", number))
		if a.argument(asm.R3, n); number == unix.SYS_OPENAT2 {
			a.read(asm.FnProbeReadUser, slotScratch, 8)
			a.emit(asm.JNE.Imm(asm.R0, 0, "emptied"))
			a.load(asm.R3, slotScratch)
		}
		a.emit(asm.JSet.Imm(asm.R3, unix.O_TRUNC, "emptied"), asm.Ja.Label("exit"))
	}
	a.label("emptied")
	a.beginEvent()
	a.recordArguments()
	a.recordFile("exit", true)
	a.emit(asm.Ja.Label("filter"))
}

// entered completes the event that enter has saved.
func (a *assembler) entered() {
	a.label("entered")
	a.emit(asm.FnGetCurrentPidTgid.Call())
	a.store(slotThread, asm.R0)
	a.call(asm.FnMapLookupElem, a.calls, slotThread)
	a.emit(asm.JEq.Imm(asm.R0, 0, "no file"), asm.Mov.Reg(asm.R3, asm.R0))
	a.read(asm.FnProbeReadKernel, slotDevice, eventBytes)
	a.call(asm.FnMapDeleteElem, a.calls, slotThread)
	a.store(slotResult, asm.R8)
	a.load(asm.R7, slotAfter)
	a.member(asm.R7, asm.R7, "file", "f_pos", asm.DWord)
	a.loadSeeks()
	a.load(asm.R2, slotSeeks)
	a.emit(asm.Sub.Reg(asm.R1, asm.R2))
	a.store(slotSeeks, asm.R1)
	a.store(slotAfter, asm.R7)
	a.emit(asm.JEq.Imm(asm.R9, unix.SYS_MMAP, "output")) // it also matters if the file is watched only later
	a.emit(asm.JNE.Imm(asm.R9, unix.SYS_IOCTL, "filter"), asm.JEq.Imm(asm.R8, -int32(unix.ENOTTY), "exit"))
	a.inTree("filter")
	a.store(slotTree, asm.R9)
	a.emit(asm.Ja.Label("output"))

	a.label("no file")
	a.emit(asm.JNE.Imm(asm.R9, unix.SYS_IOCTL, "exit"))
	a.argument(asm.R1, 1)
	a.emit(asm.And.Imm(asm.R1, ioctlTypeMask), asm.JEq.Imm(asm.R1, ioctlLoop, "untraced"), asm.Ja.Label("exit"))
}

// altered reports one of alteringCalls. A failed call counts, as it may have changed part of the range.
func (a *assembler) altered() {
	a.label("alter")
	a.argument(asm.R1, 2)
	a.emit(
		asm.JEq.Imm(asm.R9, unix.SYS_MREMAP, "alters"), asm.JEq.Imm(asm.R9, unix.SYS_REMAP_FILE_PAGES, "alters"),
		asm.JEq.Imm(asm.R9, unix.SYS_MADVISE, "advice"),
		asm.JSet.Imm(asm.R1, unix.PROT_WRITE, "alters"), asm.Ja.Label("exit"),
		asm.JNE.Imm32(asm.R1, unix.MADV_REMOVE, "exit").WithSymbol("advice"),
	)
	a.label("alters")
	a.inTree("exit")
	a.emit(asm.Ja.Label("plain"))
}
