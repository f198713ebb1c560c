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

// Counters of dropped events, and of the calls that have no event.
const (
	lostWrites = iota
	lostMappings
	untraced
	unnotified

	counterCount
)

// An assembler builds one program. R6 points to the caller's registers, R7
// walks kernel structures, R8 is a descriptor, and R9 the system call's number.
type assembler struct {
	*Tracker
	types *btf.Spec
	code  asm.Instructions
	names int // of local labels
	err   error
}

func (a *assembler) emit(code ...asm.Instruction) { a.code = append(a.code, code...) }
func (a *assembler) label(name string)            { a.emit(asm.Mov.Imm(asm.R0, 0).WithSymbol(name)) }

// local returns the name of a new label.
func (a *assembler) local() string {
	a.names++
	return fmt.Sprint("local", a.names)
}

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

// findFile loads the file of descriptor R8 into R7 and slotAfter, and its inode into R8. It jumps
// unless that is a writable regular file or, with anyMode, any regular file or directory.
func (a *assembler) findFile(otherwise string, anyMode bool) {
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
	if a.emit(asm.And.Imm(asm.R1, unix.S_IFMT)); anyMode {
		found := a.local()
		a.emit(asm.JEq.Imm(asm.R1, unix.S_IFDIR, found), asm.JNE.Imm(asm.R1, unix.S_IFREG, otherwise))
		a.label(found)
		return
	}
	a.emit(asm.JNE.Imm(asm.R1, unix.S_IFREG, otherwise))
	a.member(asm.R1, asm.R7, "file", "f_mode", asm.Word)
	a.emit(asm.And.Imm(asm.R1, fmodeWrite), asm.JEq.Imm(asm.R1, 0, otherwise))
}

// recordFile describes descriptor R8 in the event. It jumps as findFile does.
func (a *assembler) recordFile(otherwise string, anyMode bool) {
	a.findFile(otherwise, anyMode)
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

// inTree jumps unless the caller belongs to the tree.
func (a *assembler) inTree(otherwise string) {
	member := a.local()
	for i := range int32(a.groups.MaxEntries()) {
		a.emit(asm.LoadMapPtr(asm.R1, a.groups.FD()), asm.Mov.Imm(asm.R2, i), asm.FnCurrentTaskUnderCgroup.Call())
		a.emit(asm.JNE.Imm(asm.R0, 0, member)) // also after an error
	}
	a.emit(asm.Ja.Label(otherwise))
	a.label(member)
}

// increment adds one to the word that a register points to.
func (a *assembler) increment(word asm.Register) {
	a.emit(asm.Mov.Imm(asm.R2, 1), asm.AddAtomic.Mem(word, asm.R2, asm.DWord, 0))
}

// count increments a counter and exits.
func (a *assembler) count(counter uint32) {
	a.emit(asm.LoadMapValue(asm.R1, a.counters.FD(), 8*counter))
	a.increment(asm.R1)
	a.emit(asm.Ja.Label("exit"))
}

// loadSeeks loads into R1 how often the file in slotAfter has been repositioned.
func (a *assembler) loadSeeks() {
	done := a.local()
	a.call(asm.FnMapLookupElem, a.seeks, slotAfter)
	a.emit(asm.Mov.Imm(asm.R1, 0), asm.JEq.Imm(asm.R0, 0, done), asm.LoadMem(asm.R1, asm.R0, 0, asm.DWord))
	a.label(done)
}

func (a *assembler) output() {
	a.emit(asm.Mov.Imm(asm.R3, eventBytes), asm.Mov.Imm(asm.R4, ringNoWakeup))
	a.call(asm.FnRingbufOutput, a.ring, slotDevice)
	a.emit(asm.JNE.Imm(asm.R0, 0, "lost"))
}

// finish defines the labels "lost" and "exit".
func (a *assembler) finish() {
	a.label("lost")
	for _, number := range append([]int32{unix.SYS_MMAP}, alteringCalls...) {
		a.emit(asm.JEq.Imm(asm.R9, number, "lost mapping"))
	}
	a.count(lostWrites)
	a.label("lost mapping")
	a.count(lostMappings)
	a.label("exit")
	a.emit(asm.Return())
}
