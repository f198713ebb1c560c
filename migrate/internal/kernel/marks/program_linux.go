package marks

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// A Layout holds the offsets that the program needs, so that a migration does not have to parse BTF.
type Layout struct {
	registers map[string]int32
	status    int32 // of the task's thread_info
}

// NewLayout reads the kernel's BTF.
func NewLayout() (*Layout, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	find := func(name, member string) int32 {
		var s *btf.Struct
		if failed := types.TypeByName(name, &s); failed != nil {
			err = failed
			return 0
		}
		f, ok := kmem.Find(s, member)
		if !ok {
			err = fmt.Errorf("struct %s has no member %s", name, member)
		}
		return int32(f.Offset())
	}
	l := &Layout{status: find("task_struct", "thread_info.status"), registers: map[string]int32{"orig_ax": find("pt_regs", "orig_ax")}}
	for _, v := range variants {
		l.registers[v.register] = find("pt_regs", strings.TrimPrefix(v.register, "*"))
	}
	if err != nil {
		return nil, fmt.Errorf("preparing system call marks: %w", err)
	}
	return l, nil
}

// table maps each call's number to the kinds that it marks.
func table() []byte {
	kinds := bytes.Repeat([]byte{byte(everything)}, callLimit)
	for _, call := range harmless {
		kinds[call] = 0
	}
	for call, marked := range memoryCalls {
		kinds[call] = byte(marked)
	}
	return kinds
}

// load loads the program
//
//	counts = lookup(watched, current->tgid);
//	if (!counts) return 0;
//	nr = regs->orig_ax;
//	if (current->thread_info.status & TS_COMPAT) kinds = everything;
//	else if (nr == -1) return 0; // rt_sigreturn, or a call that was skipped
//	else kinds = nr >= callLimit ? everything : the first variant that matches, or table[nr];
//	for each kind in kinds: counts[kind]++;
//	if (kinds has Settings && !counts->first) counts->first = nr + 1;
//
// in which a failed read marks everything.
func (l *Layout) load(watched *ebpf.Map) (*ebpf.Program, error) {
	calls, err := ebpf.NewMap(&ebpf.MapSpec{
		Name: "pagurus_calls", Type: ebpf.Array, KeySize: 4, ValueSize: callLimit, MaxEntries: 1, Flags: unix.BPF_F_RDONLY_PROG,
		Contents: []ebpf.MapKV{{Key: uint32(0), Value: table()}},
	})
	if err != nil {
		return nil, err
	}
	defer calls.Close()

	const registers, counts, number, kinds = asm.R6, asm.R7, asm.R8, asm.R9
	// read loads into R0 what lies at an offset from an address.
	read := func(helper asm.BuiltinFunc, base asm.Register, offset int32, size asm.Size) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R3, base),
			asm.Add.Imm(asm.R3, offset),
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, -8),
			asm.Mov.Imm(asm.R2, int32(size.Sizeof())),
			helper.Call(),
			asm.JNE.Imm(asm.R0, 0, "kind 0"),
			asm.LoadMem(asm.R0, asm.RFP, -8, size),
		}
	}
	all := asm.Instructions{
		asm.LoadMem(registers, asm.R1, 0, asm.DWord),
		asm.FnGetCurrentPidTgid.Call(),
		asm.RSh.Imm(asm.R0, 32),
		asm.StoreMem(asm.RFP, -8, asm.R0, asm.Word),
		asm.LoadMapPtr(asm.R1, watched.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -8),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "out"),
		asm.Mov.Reg(counts, asm.R0),
		asm.Mov.Imm(kinds, int32(everything)),
		asm.Mov.Imm(number, callLimit),
		asm.FnGetCurrentTask.Call(),
	}
	all = append(all, read(asm.FnProbeReadKernel, asm.R0, l.status, asm.Word)...)
	all = append(all, asm.JSet.Imm(asm.R0, statusCompat, "kind 0"))
	all = append(all, read(asm.FnProbeReadKernel, registers, l.registers["orig_ax"], asm.DWord)...)
	all = append(all, asm.JEq.Imm(asm.R0, -1, "out"), asm.JGE.Imm(asm.R0, callLimit, "kind 0"), asm.Mov.Reg(number, asm.R0))
	label := func(what string, i int) string { return fmt.Sprint(what, " ", i) }
	for i, v := range variants {
		all = append(all, asm.JNE.Imm(number, int32(v.call), label("variant", i+1)).WithSymbol(label("variant", i)))
		all = append(all, read(asm.FnProbeReadKernel, registers, l.registers[v.register], asm.DWord)...)
		if strings.HasPrefix(v.register, "*") {
			all = append(all, read(asm.FnProbeReadUser, asm.R0, 0, asm.Word)...)
		}
		all = append(all,
			asm.And.Imm32(asm.R0, int32(v.mask)),
			asm.JNE.Imm32(asm.R0, int32(v.value), label("variant", i+1)),
			asm.Mov.Imm(kinds, int32(v.kinds)),
			asm.Ja.Label("kind 0"))
	}
	all = append(all,
		asm.LoadMapValue(asm.R0, calls.FD(), 0).WithSymbol(label("variant", len(variants))),
		asm.And.Imm(number, callLimit-1), // for the verifier
		asm.Add.Reg(asm.R0, number),
		asm.LoadMem(kinds, asm.R0, 0, asm.Byte))
	for k := range int(kindCount) {
		all = append(all,
			asm.Mov.Reg(asm.R0, kinds).WithSymbol(label("kind", k)),
			asm.And.Imm(asm.R0, 1<<k),
			asm.JEq.Imm(asm.R0, 0, label("kind", k+1)),
			asm.Mov.Imm(asm.R0, 1),
			asm.AddAtomic.Mem(counts, asm.R0, asm.DWord, int16(8*k)))
	}
	const first = 8 * int16(kindCount)
	all = append(all,
		asm.And.Imm(kinds, 1<<Settings).WithSymbol(label("kind", int(kindCount))),
		asm.JEq.Imm(kinds, 0, "out"),
		asm.LoadMem(asm.R0, counts, first, asm.DWord),
		asm.JNE.Imm(asm.R0, 0, "out"),
		asm.Add.Imm(number, 1),
		asm.StoreMem(counts, first, number, asm.DWord),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
		asm.Return())
	return ebpf.NewProgram(&ebpf.ProgramSpec{Name: "pagurus_marks", Type: ebpf.RawTracepoint, License: "Dual MIT/GPL", Instructions: all})
}
