package acceptqueue

import (
	"errors"
	"fmt"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/features"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// canLookUp reports why this kernel cannot run the program below.
func canLookUp() error {
	if err := errors.Join(features.HaveProgramType(ebpf.SkLookup), features.HaveMapType(ebpf.SockMap)); err != nil {
		return fmt.Errorf("restoring accept queues needs BPF socket lookup (CONFIG_BPF_SYSCALL): %w", unsupported(err))
	}
	return nil
}

// attachLookup prepares for repeated handshakes in the network namespace of the calling thread.
func (f *Filler) attachLookup(k known) (err error) {
	if f.share, err = measureShare(); err != nil {
		return fmt.Errorf("measuring the initial TCP window: %w", err)
	}
	if f.program, err = kmem.Load(lookupProgram(k, f.orders, f.listeners)); err != nil {
		return fmt.Errorf("loading the BPF socket lookup program: %w", err)
	}
	network, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer network.Close()
	attached, err := link.AttachNetNs(int(network.Fd()), f.program)
	if err != nil {
		return fmt.Errorf("attaching the BPF socket lookup program: %w", err)
	}
	f.link = attached
	return nil
}

// Offsets in struct bpf_sk_lookup, a flag of bpf_sk_assign, and enum sk_action (include/uapi/linux/bpf.h).
const (
	lookupFamily     = 8
	lookupProtocol   = 12
	lookupRemote4    = 16
	lookupRemote6    = 20
	lookupRemotePort = 36 // in network byte order
	lookupLocal4     = 40
	lookupLocal6     = 44
	lookupLocalPort  = 60 // in host byte order

	lookupNoReuseport = 2

	lookupDrop = 0
	lookupPass = 1
)

// lookupProgram gives a SYN to the chosen listener, even if others share its port. In C:
//
//	if (ctx->protocol != IPPROTO_TCP) return SK_PASS;
//	tuple t = { ... };
//	order *o = lookup(orders, &t);
//	if (!o) return SK_PASS;
//	result = -ENOTCONN;
//	if ((sk = lookup(listeners, 0))) {
//		result = wrong_group(o, sk) ? -EXDEV : bpf_sk_assign(ctx, sk, BPF_SK_LOOKUP_F_NO_REUSEPORT);
//		release(sk);
//	}
//	o->result = result, o->done = 1;
//	return result ? SK_DROP : SK_PASS;
func lookupProgram(k known, orders, listeners *ebpf.Map) *ebpf.ProgramSpec {
	const frame = -tupleBytes
	const scratch = frame - 8
	tupleOf := func(remote, local, addressBytes int16) (is asm.Instructions) {
		at := int16(frame)
		for _, address := range []int16{remote, local} {
			for word := int16(0); word < addressBytes; word, at = word+4, at+4 {
				is = append(is, asm.LoadMem(asm.R2, asm.R6, address+word, asm.Word), asm.StoreMem(asm.RFP, at, asm.R2, asm.Word))
			}
		}
		return append(is,
			asm.LoadMem(asm.R2, asm.R6, lookupRemotePort, asm.Half),
			asm.StoreMem(asm.RFP, at, asm.R2, asm.Half),
			asm.LoadMem(asm.R2, asm.R6, lookupLocalPort, asm.Word),
			asm.HostTo(asm.BE, asm.R2, asm.Half),
			asm.StoreMem(asm.RFP, at+2, asm.R2, asm.Half))
	}
	var is asm.Instructions
	add := func(more ...asm.Instruction) { is = append(is, more...) }
	add(
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.LoadMem(asm.R2, asm.R6, lookupProtocol, asm.Word),
		asm.JNE.Imm(asm.R2, unix.IPPROTO_TCP, "pass"),
		asm.Mov.Imm(asm.R2, 0))
	for at := int16(scratch); at < 0; at += 8 {
		add(asm.StoreMem(asm.RFP, at, asm.R2, asm.DWord))
	}
	add(
		asm.LoadMem(asm.R2, asm.R6, lookupFamily, asm.Word),
		asm.JEq.Imm(asm.R2, unix.AF_INET, "ip4"))
	add(tupleOf(lookupRemote6, lookupLocal6, 16)...)
	add(asm.Ja.Label("loaded"))
	four := tupleOf(lookupRemote4, lookupLocal4, 4)
	four[0] = four[0].WithSymbol("ip4")
	add(four...)
	add(
		asm.LoadMapPtr(asm.R1, orders.FD()).WithSymbol("loaded"),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, frame),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "pass"),
		asm.Mov.Reg(asm.R7, asm.R0),

		asm.Mov.Imm(asm.R9, -int32(unix.ENOTCONN)),
		asm.LoadMapPtr(asm.R1, listeners.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, scratch),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "report"),
		asm.Mov.Reg(asm.R8, asm.R0))
	add(k.checkGroup("assign", "done")...)
	add(
		asm.Mov.Reg(asm.R1, asm.R6).WithSymbol("assign"),
		asm.Mov.Reg(asm.R2, asm.R8),
		asm.Mov.Imm(asm.R3, lookupNoReuseport),
		asm.FnSkAssign.Call(),
		asm.Mov.Reg(asm.R9, asm.R0),
		asm.Mov.Reg(asm.R1, asm.R8).WithSymbol("done"),
		asm.FnSkRelease.Call(),

		asm.StoreMem(asm.R7, resultOffset, asm.R9, asm.Word).WithSymbol("report"),
		asm.StoreImm(asm.R7, doneOffset, 1, asm.Word),
		asm.JEq.Imm32(asm.R9, 0, "pass"),
		asm.Mov.Imm(asm.R0, lookupDrop),
		asm.Return(),
		asm.Mov.Imm(asm.R0, lookupPass).WithSymbol("pass"),
		asm.Return())
	return &ebpf.ProgramSpec{
		Name: "pagurus_lookup", Type: ebpf.SkLookup, AttachType: ebpf.AttachSkLookup,
		Instructions: is, License: "Dual MIT/GPL",
	}
}
