package netsock

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// FinishConnect has a connect(2) succeed that was interrupted, and whose handshake has ended since. Made again it would at the
// source, where the socket knows that nobody was told yet (SS_CONNECTING; __inet_stream_connect, net/ipv4/af_inet.c). A restored one
// answers EISCONN, unless it was refused.
func FinishConnect(r *kind.ProcessRestore, t *image.Thread, regs *parasite.Registers) {
	inside := t.Call != nil && t.Call.Nr == unix.SYS_CONNECT
	if !inside && regs.Rax != unix.SYS_CONNECT {
		return
	}
	at := slices.IndexFunc(r.Process.Descriptors, func(d image.Descriptor) bool { return d.FD == int(int32(regs.Rdi)) })
	if at < 0 {
		return
	}
	s := r.Image.Files[r.Process.Descriptors[at].File].TCP
	if s == nil || !hasConnection(s) || s.NeverAnswered() {
		return
	}
	if !inside { // an earlier stop may have set it back to its instruction
		var next, family [2]byte
		if r.Shell.ReadMemory(uintptr(regs.Rip), next[:]) != nil || next != [2]byte{0x0f, 0x05} || // SYSCALL
			r.Shell.ReadMemory(uintptr(regs.Rsi), family[:]) != nil || family[0] == unix.AF_UNSPEC { // which disconnects
			return
		}
		regs.Rip += uint64(len(next))
	}
	regs.Rax = 0
}
