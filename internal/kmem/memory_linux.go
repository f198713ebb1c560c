package kmem

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"
)

// A Memory reads the kernel's memory, by BPF programs that run when they are called. What is
// not there is an error and harms nobody; what changes meanwhile is for the caller to rule out.
type Memory struct {
	mu      sync.Mutex // one reading at a time
	piece   *ebpf.Map  // where the programs copy to
	read    *ebpf.Program
	file    *ebpf.Program
	private *ebpf.Program
	sock    Field // of a struct socket
}

const pieceBytes = 4096

// NewMemory loads the programs. The caller needs CAP_BPF and CAP_PERFMON.
func NewMemory(types *btf.Spec) (*Memory, error) {
	m := &Memory{}
	if err := m.load(types); err != nil {
		return nil, errors.Join(fmt.Errorf("loading the BPF programs that read kernel memory: %w", err), m.Close())
	}
	return m, nil
}

func (m *Memory) load(types *btf.Spec) (err error) {
	if m.piece, err = ebpf.NewMap(&ebpf.MapSpec{Name: "pagurus_piece", Type: ebpf.Array, KeySize: 4, ValueSize: pieceBytes, MaxEntries: 1}); err != nil {
		return err
	}
	if m.read, err = program("pagurus_read", m.readProgram()); err != nil {
		return err
	}
	var socket *btf.Struct
	if err := types.TypeByName("socket", &socket); err != nil {
		return err
	}
	var ok bool
	if m.sock, ok = Find(socket, "sk"); !ok {
		return errors.New("struct socket has no sk")
	}
	for _, p := range []struct {
		to   **ebpf.Program
		name string
		last string // member of struct file
	}{{&m.file, "pagurus_file", ""}, {&m.private, "pagurus_private", "private_data"}} {
		is, err := m.fileProgram(types, p.last)
		if err != nil {
			return err
		}
		if *p.to, err = program(p.name, is); err != nil {
			return err
		}
	}
	return nil
}

// program loads one that nothing calls but us: of this type they can be run by hand.
func program(name string, is asm.Instructions) (*ebpf.Program, error) {
	return ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.RawTracepoint, Instructions: is, License: "Dual MIT/GPL"})
}

// readProgram is, in the words of C,
//
//	if (ctx[1] > sizeof(piece)) return -1;
//	return bpf_probe_read_kernel(piece, ctx[1], ctx[0]);
func (m *Memory) readProgram() asm.Instructions {
	return asm.Instructions{
		asm.Mov.Imm(asm.R0, -1),
		asm.LoadMem(asm.R3, asm.R1, 0, asm.DWord),
		asm.LoadMem(asm.R2, asm.R1, 8, asm.DWord),
		asm.JGT.Imm(asm.R2, pieceBytes, "out"),
		asm.LoadMapValue(asm.R1, m.piece.FD(), 0),
		asm.FnProbeReadKernel.Call(),
		asm.Return().WithSymbol("out"),
	}
}

// fileProgram follows pointers from the calling thread to an open file, and on to a member of it if one is named, at once,
// as the table of descriptors may be replaced at any time:
//
//	piece = current->files->fdt->fd[ctx[0]]->last;
func (m *Memory) fileProgram(types *btf.Spec, last string) (asm.Instructions, error) {
	is := asm.Instructions{
		asm.LoadMem(asm.R7, asm.R1, 0, asm.DWord),
		asm.LSh.Imm(asm.R7, 3),
		asm.FnGetCurrentTask.Call(),
		asm.Mov.Reg(asm.R6, asm.R0),
	}
	follow := func(offset int) {
		is = append(is,
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, -8),
			asm.Mov.Imm(asm.R2, 8),
			asm.Mov.Reg(asm.R3, asm.R6),
			asm.Add.Imm(asm.R3, int32(offset)),
			asm.FnProbeReadKernel.Call(),
			asm.JNE.Imm(asm.R0, 0, "out"),
			asm.LoadMem(asm.R6, asm.RFP, -8, asm.DWord))
	}
	steps := [][2]string{{"task_struct", "files"}, {"files_struct", "fdt"}, {"fdtable", "fd"}, {}}
	if last != "" {
		steps = append(steps, [2]string{"file", last})
	}
	for _, step := range steps {
		if step[0] == "" {
			is = append(is, asm.Add.Reg(asm.R6, asm.R7))
			follow(0)
			continue
		}
		var s *btf.Struct
		if err := types.TypeByName(step[0], &s); err != nil {
			return nil, err
		}
		f, ok := Find(s, step[1])
		if !ok {
			return nil, fmt.Errorf("struct %s has no %s", step[0], step[1])
		}
		follow(f.Offset())
	}
	return append(is,
		asm.LoadMapValue(asm.R1, m.piece.FD(), 0),
		asm.StoreMem(asm.R1, 0, asm.R6, asm.DWord),
		asm.Return().WithSymbol("out")), nil
}

// Close unloads the programs. It may be nil.
func (m *Memory) Close() error {
	if m == nil {
		return nil
	}
	var errs []error
	for _, p := range []*ebpf.Program{m.read, m.file, m.private} {
		if p != nil {
			errs = append(errs, p.Close())
		}
	}
	if m.piece != nil {
		errs = append(errs, m.piece.Close())
	}
	return errors.Join(errs...)
}

// Read copies what lies at an address.
func (m *Memory) Read(at uint64, b []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(b) > 0 {
		n := min(len(b), pieceBytes)
		piece, err := m.run(m.read, at, uint64(n))
		if err != nil {
			return fmt.Errorf("reading kernel memory: %w", err)
		}
		copy(b, piece[:n])
		at, b = at+uint64(n), b[n:]
	}
	return nil
}

// File is where the struct file of a descriptor lies.
func (m *Memory) File(fd int) (uint64, error) { return m.follow(m.file, fd) }

// Private is where that lies which a descriptor is of (private_data of struct file).
func (m *Memory) Private(fd int) (uint64, error) { return m.follow(m.private, fd) }

func (m *Memory) follow(p *ebpf.Program, fd int) (uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	piece, err := m.run(p, uint64(fd))
	if err != nil {
		return 0, fmt.Errorf("locating descriptor %d in kernel memory: %w", fd, err)
	}
	return binary.NativeEndian.Uint64(piece), nil
}

// Socket is where the struct sock of a descriptor lies, which must be a socket's.
func (m *Memory) Socket(fd int) (uint64, error) {
	socket, err := m.Private(fd)
	if err != nil {
		return 0, err
	}
	sock := make([]byte, 8)
	err = m.Read(socket+uint64(m.sock.Offset()), sock)
	return binary.NativeEndian.Uint64(sock), err
}

func (m *Memory) run(p *ebpf.Program, arguments ...uint64) ([]byte, error) {
	failed, err := p.Run(&ebpf.RunOptions{Context: arguments})
	if err != nil {
		return nil, err
	}
	if failed != 0 {
		return nil, unix.EFAULT
	}
	return m.piece.LookupBytes(uint32(0))
}
