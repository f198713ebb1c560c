package kstate

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Policies reads the memory policies of a process's mappings that have one (mbind(2)), by their start. The program that
// does it sees home nodes, too (set_mempolicy_home_node(2)), which the kernel tells nobody.
func (r *FlagReader) Policies(p procfs.Process) (map[uint64]image.MemoryPolicy, error) {
	if r.policies == nil {
		return nil, nil
	}
	iterator, err := openTaskIterator(r.policies.FD(), p.PID)
	if err != nil {
		return nil, fmt.Errorf("iterating over the memory policies of process %d: %w", p.PID, err)
	}
	defer iterator.Close()
	data, err := io.ReadAll(io.LimitReader(iterator, maxKernelVMAs*policyBytes))
	if err != nil {
		return nil, fmt.Errorf("iterating over the memory policies of process %d: %w", p.PID, err)
	}
	return kernelPolicies(data), nil
}

// What the program writes of a mapping, a word each.
const (
	policyStart = 8 * iota
	policyMode
	policyFlags
	policyNodes
	policyAsked // the nodes that the program named
	policyHome

	policyBytes
)

// kernelPolicies are those that the program has written.
func kernelPolicies(data []byte) map[uint64]image.MemoryPolicy {
	all := make(map[uint64]image.MemoryPolicy)
	for ; len(data) >= policyBytes; data = data[policyBytes:] {
		word := func(at int) uint64 { return binary.NativeEndian.Uint64(data[at:]) }
		// Others are the kernel's own (include/uapi/linux/mempolicy.h).
		flags := word(policyFlags) & (unix.MPOL_F_STATIC_NODES | unix.MPOL_F_RELATIVE_NODES | unix.MPOL_F_NUMA_BALANCING)
		m := image.MemoryPolicy{Mode: uint32(word(policyMode) | flags), Nodes: word(policyNodes), Home: int(int32(word(policyHome))) + 1}
		if flags&(unix.MPOL_F_STATIC_NODES|unix.MPOL_F_RELATIVE_NODES) != 0 {
			m.Nodes = word(policyAsked)
		}
		if m.Mode == unix.MPOL_LOCAL {
			m.Nodes = 0
		}
		all[word(policyStart)] = m
	}
	return all
}

// loadPolicyIterator loads the program
//
//	if (ctx->vma && ctx->vma->vm_policy)
//		bpf_seq_write(ctx->meta->seq, &{vma->vm_start, policy->mode, flags, nodes, w.user_nodemask, home_node}, 48);
//
// There is none for a kernel without NUMA.
func loadPolicyIterator() (*ebpf.Program, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	policy, err := fieldOffset(types, "vm_area_struct", "vm_policy")
	if err != nil {
		return nil, nil
	}
	start, err := fieldOffset(types, "vm_area_struct", "vm_start")
	if err != nil {
		return nil, err
	}
	const frame = -policyBytes
	instructions := asm.Instructions{
		// struct bpf_iter__task_vma { meta, task, vma }
		asm.LoadMem(asm.R7, asm.R1, 16, asm.DWord),
		asm.JEq.Imm(asm.R7, 0, "out"),
		asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord),
		asm.LoadMem(asm.R8, asm.R7, policy, asm.DWord),
		asm.JEq.Imm(asm.R8, 0, "out"),
		asm.LoadMem(asm.R1, asm.R7, start, asm.DWord),
		asm.StoreMem(asm.RFP, frame+policyStart, asm.R1, asm.DWord),
	}
	for _, f := range []struct {
		name string
		to   int16
		size asm.Size
	}{
		{"mode", policyMode, asm.Half},
		{"flags", policyFlags, asm.Half},
		{"nodes", policyNodes, asm.DWord}, // the first 64
		{"w", policyAsked, asm.DWord},
		{"home_node", policyHome, asm.Word},
	} {
		offset, err := fieldOffset(types, "mempolicy", f.name)
		if err != nil {
			return nil, err
		}
		instructions = append(instructions,
			asm.LoadMem(asm.R1, asm.R8, offset, f.size),
			asm.StoreMem(asm.RFP, frame+f.to, asm.R1, asm.DWord))
	}
	instructions = append(instructions,
		asm.LoadMem(asm.R1, asm.R6, 0, asm.DWord), // struct bpf_iter_meta: seq is the first
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, frame),
		asm.Mov.Imm(asm.R3, policyBytes),
		asm.FnSeqWrite.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
		asm.Return())
	return kmem.Load(&ebpf.ProgramSpec{
		Name:         "pagurus_policies",
		Type:         ebpf.Tracing,
		AttachType:   ebpf.AttachTraceIter,
		AttachTo:     "task_vma",
		Instructions: instructions,
		License:      "Dual MIT/GPL",
	})
}
