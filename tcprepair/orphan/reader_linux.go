package orphan

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A Reader lists orphans.
type Reader struct {
	sockets *tcprepair.Layout
	queues  *queueLayout
	memory  *kmem.Memory
	pages   *kmem.Pages

	program  *ebpf.Program
	iterator *link.Iter
}

// NewReader loads what it takes, and fails where Destroy would. The caller needs CAP_BPF, CAP_PERFMON and CAP_SYS_ADMIN.
func NewReader() (*Reader, error) {
	r := &Reader{}
	if err := r.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("preparing to read closed connections: %w", err), r.Close())
	}
	return r, nil
}

func (r *Reader) load() error {
	if err := canDestroy(); err != nil {
		return err
	}
	types, err := kmem.Types()
	if err != nil {
		return err
	}
	if r.sockets, err = tcprepair.NewLayout(); err != nil {
		return err
	}
	if r.queues, err = queueLayoutOf(types); err != nil {
		return err
	}
	if r.memory, err = kmem.NewMemory(types); err != nil {
		return err
	}
	if r.pages, err = kmem.NewPages(types, r.memory); err != nil {
		return err
	}
	if r.program, err = kmem.Load(program(r.queues)); err != nil {
		return err
	}
	r.iterator, err = link.AttachIter(link.IterOptions{Program: r.program})
	return err
}

// Close unloads it. It may be nil.
func (r *Reader) Close() error {
	if r == nil {
		return nil
	}
	var errs []error
	if r.iterator != nil {
		errs = append(errs, r.iterator.Close())
	}
	if r.program != nil {
		errs = append(errs, r.program.Close())
	}
	return errors.Join(append(errs, r.memory.Close())...)
}

// program is, in the words of C,
//
//	if (!ctx->sk_common) return 0;
//	if (!(1 << ctx->sk_common->skc_state & (TCPF_FIN_WAIT1 | TCPF_FIN_WAIT2 | TCPF_LAST_ACK | TCPF_CLOSING))) return 0;
//	bpf_seq_write(ctx->meta->seq, &ctx->sk_common, 8);
func program(l *queueLayout) *ebpf.ProgramSpec {
	const states = 1<<tcprepair.FinWait1 | 1<<tcprepair.FinWait2 | 1<<tcprepair.LastAck | 1<<tcprepair.Closing
	return &ebpf.ProgramSpec{
		Name: "pagurus_orphans", Type: ebpf.Tracing, AttachType: ebpf.AttachTraceIter, AttachTo: "tcp", License: "Dual MIT/GPL",
		Instructions: asm.Instructions{
			// struct bpf_iter__tcp { meta, sk_common, uid }
			asm.LoadMem(asm.R7, asm.R1, 8, asm.DWord),
			asm.JEq.Imm(asm.R7, 0, "out"),
			asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord),
			asm.LoadMem(asm.R1, asm.R7, int16(l.state.Offset()), asm.Byte),
			asm.Mov.Imm(asm.R2, 1),
			asm.LSh.Reg(asm.R2, asm.R1),
			asm.And.Imm(asm.R2, states),
			asm.JEq.Imm(asm.R2, 0, "out"),
			asm.StoreMem(asm.RFP, -8, asm.R7, asm.DWord),
			asm.LoadMem(asm.R1, asm.R6, 0, asm.DWord), // struct bpf_iter_meta: seq is the first
			asm.Mov.Reg(asm.R2, asm.RFP),
			asm.Add.Imm(asm.R2, -8),
			asm.Mov.Imm(asm.R3, 8),
			asm.FnSeqWrite.Call(),
			asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
			asm.Return(),
		},
	}
}

// List lists those of local addresses that can be restored as they are, as far as they have no more than some bytes to send, all
// together. The kernel goes through all places for sockets that it has: that takes some milliseconds on a machine with much memory.
func (r *Reader) List(local []netip.Addr, bytes int) (all []*tcprepair.Socket, err error) {
	err = r.each(func(at uint64, clock uint32) {
		if s := r.read(at, clock, local, bytes); s != nil && s.Validate() == nil {
			all, bytes = append(all, s), bytes-len(s.Send.Data)
		}
	})
	return all, err
}

// Foresee lists those that List would, as far as that can be said while their packets flow.
func (r *Reader) Foresee(local []netip.Addr, bytes int) (all []Ends, err error) {
	err = r.each(func(at uint64, clock uint32) {
		if s, queued, _ := r.look(at, clock, local); s != nil && queued <= bytes {
			all, bytes = append(all, Ends{s.Local, s.Remote}), bytes-queued
		}
	})
	return all, err
}

func (r *Reader) each(f func(at uint64, clock uint32)) error {
	file, err := r.iterator.Open()
	if err != nil {
		return fmt.Errorf("iterating over TCP sockets: %w", err)
	}
	defer file.Close()
	found, err := io.ReadAll(file)
	if err != nil {
		return fmt.Errorf("iterating over TCP sockets: %w", err)
	}
	clock, err := tcprepair.Clock()
	if err != nil {
		return err
	}
	for ; len(found) >= 8; found = found[8:] {
		f(binary.NativeEndian.Uint64(found), clock)
	}
	return nil
}

// read reads one, if it is among them.
func (r *Reader) read(at uint64, clock uint32, local []netip.Addr, most int) *tcprepair.Socket {
	s, bytes, sock := r.look(at, clock, local)
	if s == nil || bytes > most {
		return nil
	}
	packets, err := r.packets(sock, s.Send.Seq)
	if err != nil {
		return nil
	}
	if s.Send.Data, err = r.contents(packets, bytes); err != nil {
		return nil
	}
	// Nobody holds the kernel's timers: one that sends again may put packets together.
	again, now, sock := r.look(at, clock, local)
	if again == nil || now != bytes || again.State != s.State || again.Send.Seq != s.Send.Seq {
		return nil
	}
	if same, err := r.packets(sock, s.Send.Seq); err != nil || !slices.Equal(same, packets) {
		return nil
	}
	return s
}

// look reads all but its queues, which have so many bytes.
func (r *Reader) look(at uint64, clock uint32, local []netip.Addr) (s *tcprepair.Socket, bytes int, sock []byte) {
	sock = make([]byte, r.sockets.Bytes)
	if r.memory.Read(at, sock) != nil {
		return nil, 0, nil
	}
	s, bytes = r.sockets.Closed(sock, clock)
	if s == nil || !slices.Contains(local, s.Local.Addr().Unmap()) {
		return nil, 0, nil
	}
	return s, bytes, sock
}
