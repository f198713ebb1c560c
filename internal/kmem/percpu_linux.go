package kmem

import (
	"encoding/binary"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
)

// PerCPU is, for each processor that there can be, how far its copy of a variable lies from the address that the kernel has for all
// (__per_cpu_offset, which is not among the symbols of every kernel). It is found by a variable of ours (Linux 5.19).
func PerCPU(types *btf.Spec) ([]uint64, error) {
	structs, err := NewStructs(types, map[string][]string{"bpf_array": {"pptrs"}})
	if err != nil {
		return nil, err
	}
	defer structs.Close()
	variable, err := ebpf.NewMap(&ebpf.MapSpec{Name: "pagurus_percpu", Type: ebpf.PerCPUArray, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return nil, err
	}
	defer variable.Close()
	// piece = bpf_map_lookup_percpu_elem(variable, &(u32){0}, ctx[0]);
	where, err := program("pagurus_percpu", asm.Instructions{
		asm.LoadMem(asm.R3, asm.R1, 0, asm.DWord),
		asm.LoadMapPtr(asm.R1, variable.FD()),
		asm.StoreImm(asm.RFP, -4, 0, asm.Word),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -4),
		asm.FnMapLookupPercpuElem.Call(),
		asm.LoadMapValue(asm.R1, structs.piece.FD(), 0),
		asm.StoreMem(asm.R1, 0, asm.R0, asm.DWord),
		asm.Mov.Imm(asm.R0, 0),
		asm.Return(),
	})
	if err != nil {
		return nil, fmt.Errorf("loading the BPF program that locates per-CPU variables: %w", err)
	}
	defer where.Close()
	at, err := structs.Private(variable.FD())
	if err != nil {
		return nil, err
	}
	array := structs.Struct("bpf_array", at)
	common := array.Word(array.Address("pptrs"))
	var offsets []uint64
	for {
		piece, err := structs.run(where, uint64(len(offsets)))
		if err != nil {
			return nil, err
		}
		own := binary.NativeEndian.Uint64(piece)
		if own == 0 {
			return offsets, array.Err()
		}
		offsets = append(offsets, own-common)
	}
}
