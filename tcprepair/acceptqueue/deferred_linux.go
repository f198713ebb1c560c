package acceptqueue

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/link"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// A Deferred finds connections that the kernel keeps from the queues of listeners until their peers
// have said something (TCP_DEFER_ACCEPT). These have nothing but a struct tcp_request_sock each, which a BPF
// iterator copies. It may be used from any goroutine.
type Deferred struct {
	layout   requestLayout
	program  *ebpf.Program
	iterator *link.Iter
}

// NewDeferred loads the program. The caller needs CAP_BPF and CAP_PERFMON.
func NewDeferred() (*Deferred, error) {
	d := &Deferred{}
	if err := d.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("loading the BPF iterator for deferred connections (TCP_DEFER_ACCEPT): %w", unsupported(err)), d.Close())
	}
	return d, nil
}

func (d *Deferred) load() error {
	types, err := kmem.Types()
	if err != nil {
		return err
	}
	if d.layout, err = requestLayoutOf(types); err != nil {
		return err
	}
	if d.program, err = kmem.Load(d.layout.program()); err != nil {
		return err
	}
	d.iterator, err = link.AttachIter(link.IterOptions{Program: d.program})
	return err
}

// Close unloads the program. It may be nil.
func (d *Deferred) Close() error {
	if d == nil {
		return nil
	}
	var errs []error
	if d.iterator != nil {
		errs = append(errs, d.iterator.Close())
	}
	if d.program != nil {
		errs = append(errs, d.program.Close())
	}
	return errors.Join(errs...)
}

// Drain does for those of which held says that their packets are held what the function Drain does for a
// queue: they can be Put into one, as if the time of the option had run out. This host's listener must not be
// of use any more, as it does not hear of them again. Their peers are not told.
func (d *Deferred) Drain(held func(local, remote netip.AddrPort) bool) (waiting []*tcprepair.Socket, lost []error) {
	return d.drain(held, false)
}

// ListHalfOpen reads handshakes in any stage for [Filler.PutHalfOpen], and leaves them as they are. Call it as soon as
// their packets are held: the kernel forgets a handshake when it cannot retransmit the SYN-ACK.
func (d *Deferred) ListHalfOpen(held func(local, remote netip.AddrPort) bool) (begun []*tcprepair.Socket, lost []error) {
	return d.drain(held, true)
}

func (d *Deferred) drain(held func(local, remote netip.AddrPort) bool, halfOpen bool) (waiting []*tcprepair.Socket, lost []error) {
	file, err := d.iterator.Open()
	if err != nil {
		return nil, []error{fmt.Errorf("listing deferred connections (TCP_DEFER_ACCEPT): %w", err)}
	}
	defer file.Close()
	data, err := io.ReadAll(file)
	if err != nil {
		return nil, []error{fmt.Errorf("listing deferred connections (TCP_DEFER_ACCEPT): %w", err)}
	}
	clock, err := tcprepair.Clock()
	if err != nil {
		return nil, []error{err}
	}
	diag, err := sockdiag.Dial()
	if err != nil {
		return nil, []error{err}
	}
	defer diag.Close()
	for l := &d.layout; len(data) >= l.record(); data = data[l.record():] {
		if !halfOpen && l.acknowledged.Number(data) == 0 { // the peer does not know yet that it has a connection
			continue
		}
		s := l.socket(data, clock)
		if !held(plain(s.Local), plain(s.Remote)) {
			continue
		}
		err := fits(s)
		if l.capable.Number(data) != 0 || l.micro.Number(data) != 0 {
			err = fmt.Errorf("a connection with MPTCP or microsecond timestamps %w", tcprepair.ErrUnsupported)
		}
		if err == nil && !halfOpen {
			err = forget(diag, s, uint32(l.device.Number(data)))
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("the unaccepted connection from %v: %w", s.Remote, err))
			continue
		}
		waiting = append(waiting, s)
	}
	return waiting, lost
}

func plain(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }

// forget has the kernel let go of such a connection, which it would keep for some seconds without a listener: it could not come
// back meanwhile. Not all kernels can do that.
func forget(diag *netlink.Conn, s *tcprepair.Socket, device uint32) error {
	if err := sockdiag.Destroy(diag, endOf(s, device), unix.BPF_TCP_SYN_RECV); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

// A requestLayout is where what lies in struct tcp_request_sock, and behind it, if a listener is one of MPTCP.
type requestLayout struct {
	bytes, more int // of it, and of what is behind it

	state, family, device        kmem.Field
	daddr, saddr, daddr6, saddr6 kmem.Field
	dport, port                  kmem.Field
	received, sent               kmem.Field // sequence numbers of the two SYNs
	acknowledged                 kmem.Field // the peer has, and the kernel has kept the connection back
	mss, timestamps, sack        kmem.Field
	scaled, sendScale, scale     kmem.Field
	offset, micro                kmem.Field // of timestamps
	multipath, capable           kmem.Field
}

func requestLayoutOf(types *btf.Spec) (l requestLayout, err error) {
	var s, multipath *btf.Struct
	if err := types.TypeByName("tcp_request_sock", &s); err != nil {
		return l, fmt.Errorf("looking up struct tcp_request_sock: %w", err)
	}
	l.bytes = int(s.Size)
	const inet, common = "req.", "req.req.__req_common."
	for path, to := range map[string]*kmem.Field{
		common + "skc_state": &l.state, common + "skc_family": &l.family, common + "skc_bound_dev_if": &l.device,
		common + "skc_daddr": &l.daddr, common + "skc_rcv_saddr": &l.saddr, common + "skc_dport": &l.dport, common + "skc_num": &l.port,
		"req.req.mss": &l.mss, inet + "acked": &l.acknowledged, inet + "tstamp_ok": &l.timestamps, inet + "sack_ok": &l.sack,
		inet + "wscale_ok": &l.scaled, inet + "snd_wscale": &l.sendScale, inet + "rcv_wscale": &l.scale,
		"rcv_isn": &l.received, "snt_isn": &l.sent, "ts_off": &l.offset,
	} {
		var ok bool
		if *to, ok = kmem.Find(s, path); !ok {
			return l, fmt.Errorf("struct tcp_request_sock has no %s: %w", path, errors.ErrUnsupported)
		}
	}
	// What kernels of some configuration or age do not have.
	l.daddr6, _ = kmem.Find(s, common+"skc_v6_daddr")
	l.saddr6, _ = kmem.Find(s, common+"skc_v6_rcv_saddr")
	l.micro, _ = kmem.Find(s, "req_usec_ts")
	if err := types.TypeByName("mptcp_subflow_request_sock", &multipath); err == nil {
		l.more = int(multipath.Size) - l.bytes
		l.multipath, _ = kmem.Find(s, "is_mptcp")
		l.capable, _ = kmem.Find(multipath, "mp_capable")
	}
	return l, nil
}

// record is how much the program writes of each.
func (l *requestLayout) record() int { return (l.bytes + l.more + 7) / 8 * 8 }

// program is, in the words of C,
//
//	if (!ctx->sk_common || ctx->sk_common->skc_state != TCP_NEW_SYN_RECV) return 0;
//	req = (struct tcp_request_sock *)ctx->sk_common; // bpf_skc_to_tcp_request_sock does not know those of MPTCP
//	record r = { *req };
//	if (req->is_mptcp) r.more = *(more *)(req + 1);
//	bpf_seq_write(ctx->meta->seq, &r, sizeof(r));
//
// The helpers are reserved to programs under a licence that is compatible with the kernel's; these few
// instructions are offered under either.
func (l *requestLayout) program() *ebpf.ProgramSpec {
	const newSynReceived = 12 // TCP_NEW_SYN_RECV (include/net/tcp_states.h)
	frame := -l.record()
	read := func(from, bytes int) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, int32(frame+from)),
			asm.Mov.Imm(asm.R2, int32(bytes)),
			asm.Mov.Reg(asm.R3, asm.R7),
			asm.Add.Imm(asm.R3, int32(from)),
			asm.FnProbeReadKernel.Call(),
			asm.JNE.Imm(asm.R0, 0, "out"),
		}
	}
	is := asm.Instructions{
		// struct bpf_iter__tcp { meta, sk_common, uid }
		asm.LoadMem(asm.R7, asm.R1, 8, asm.DWord),
		asm.JEq.Imm(asm.R7, 0, "out"),
		asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord),
		asm.LoadMem(asm.R1, asm.R7, int16(l.state.Offset()), asm.Byte),
		asm.JNE.Imm(asm.R1, newSynReceived, "out"),
		asm.Mov.Imm(asm.R1, 0),
	}
	for at := frame; at < 0; at += 8 {
		is = append(is, asm.StoreMem(asm.RFP, int16(at), asm.R1, asm.DWord))
	}
	is = append(is, read(0, l.bytes)...)
	if l.more > 0 {
		is = append(is,
			asm.LoadMem(asm.R1, asm.RFP, int16(frame+l.multipath.Offset()), asm.Byte),
			asm.JEq.Imm(asm.R1, 0, "write"))
		is = append(is, read(l.bytes, l.more)...)
	}
	is = append(is,
		asm.LoadMem(asm.R1, asm.R6, 0, asm.DWord).WithSymbol("write"), // struct bpf_iter_meta: seq is the first
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, int32(frame)),
		asm.Mov.Imm(asm.R3, int32(l.record())),
		asm.FnSeqWrite.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
		asm.Return())
	return &ebpf.ProgramSpec{
		Name: "pagurus_defer", Type: ebpf.Tracing, AttachType: ebpf.AttachTraceIter, AttachTo: "tcp",
		Instructions: is, License: "Dual MIT/GPL",
	}
}

// socket is what the connection would be if it had been accepted, as far as Put needs to know.
func (l *requestLayout) socket(b []byte, clock uint32) *tcprepair.Socket {
	number := func(f kmem.Field) uint32 { return uint32(f.Number(b)) }
	n := tcprepair.Negotiated{
		MSS: number(l.mss), Timestamps: number(l.timestamps) != 0, SACK: number(l.sack) != 0,
		Scaled: number(l.scaled) != 0, SendScale: uint8(number(l.sendScale)), ReceiveScale: uint8(number(l.scale)),
	}
	s := &tcprepair.Socket{
		State: tcprepair.Established, Negotiated: n,
		Receive: tcprepair.Queue{Seq: number(l.received) + 1}, Send: tcprepair.Queue{Seq: number(l.sent) + 1},
		Timestamp: (clock + number(l.offset) + 2) &^ 1, // as DumpQuiet has it
	}
	// What the peer's window is the kernel has not kept: it is told again with the first data. Until then a
	// segment is sure to have room.
	s.Window.SendWindow = max(n.MSS, 1<<n.SendScale)
	from, to := netip.AddrFrom4([4]byte(l.saddr.Bytes(b))), netip.AddrFrom4([4]byte(l.daddr.Bytes(b)))
	if s.IPv6 = number(l.family) == unix.AF_INET6; s.IPv6 {
		from, to = netip.AddrFrom16([16]byte(l.saddr6.Bytes(b))), netip.AddrFrom16([16]byte(l.daddr6.Bytes(b)))
	}
	s.Local = netip.AddrPortFrom(from, uint16(number(l.port)))
	s.Remote = netip.AddrPortFrom(to, binary.BigEndian.Uint16(l.dport.Bytes(b)))
	return s
}
