package kstate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// A probe reads one word of kernel memory for each object of an iterator.
type probe struct {
	// path leads from the object through pointers, as in "file.f_inode>inode.i_mode". The object is the
	// task if it starts with task_struct. "|" separates the spellings of different kernels, and a last
	// step "*" reads the bytes that a pointer refers to. A NULL pointer yields 0.
	path     string
	skip     int  // bytes added to the last offset
	beyond   int  // bytes added to the first offset
	bytes    int  // 0: the size of the member, at most 8
	optional bool // the kernel may be configured without it
	// typed says that each pointer on the path is declared with the type of the next step. The verifier then
	// permits plain loads, which cost far less than helper calls.
	typed bool
	// text is the size of a string that the path ends with. The probe is followed by pathRest for all words but the first.
	text int
}

// textProbes read a string of up to 8*words-1 bytes, and end it with a zero.
func textProbes(path string, words int) []probe {
	return append([]probe{{path: path, text: 8 * words}}, slices.Repeat([]probe{{path: pathRest}}, words-1)...)
}

// resolve returns the offset of each step, and the size of the last.
func (p probe) resolve(types *btf.Spec) (offsets []int32, bytes int, err error) {
	for path := range strings.SplitSeq(p.path, "|") {
		if offsets, bytes, err = resolvePath(types, path); err == nil {
			offsets[0] += int32(p.beyond)
			offsets[len(offsets)-1] += int32(p.skip)
			if p.bytes != 0 {
				bytes = p.bytes
			}
			return offsets, min(bytes, 8), nil
		}
	}
	return nil, 0, err
}

func resolvePath(types *btf.Spec, path string) (offsets []int32, bytes int, err error) {
	for step := range strings.SplitSeq(path, ">") {
		if step == "*" {
			offsets, bytes = append(offsets, 0), 8
			continue
		}
		name, member, _ := strings.Cut(step, ".")
		var s *btf.Struct
		if err := types.TypeByName(name, &s); err != nil {
			return nil, 0, err
		}
		f, ok := kmem.Find(s, member)
		if !ok {
			return nil, 0, fmt.Errorf("struct %s has no member %s", name, member)
		}
		offsets, bytes = append(offsets, int32(f.Offset())), len(f.Bytes(make([]byte, s.Size)))
	}
	return offsets, bytes, nil
}

// A prober is a BPF iterator that writes one record of words for each task or each descriptor of a process.
// The first word of a descriptor's record is its number.
type prober struct {
	program *ebpf.Program
	words   int
}

// Offsets in struct bpf_iter__task and struct bpf_iter__task_file.
const contextTask, contextFD, contextFile = 8, 16, 24

// newProber loads the program for the iterator "task" or "task_file".
func newProber(iterator string, probes []probe) (*prober, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	if iterator == "task_file" {
		probes = append([]probe{{path: pathFD}}, probes...)
	}
	body, err := writeWords(types, probes)
	if err != nil {
		return nil, err
	}
	p := &prober{words: len(probes)}
	p.program, err = loadIterator(iterator, body)
	return p, err
}

// loadIterator loads a program whose body finds the iterator's metadata in R6 and the task in R7.
// For "task_file", R8 is the file and R9 its descriptor. The body may jump to "out".
func loadIterator(iterator string, body asm.Instructions) (*ebpf.Program, error) {
	all := asm.Instructions{
		asm.LoadMem(asm.R6, asm.R1, 0, asm.DWord),
		asm.LoadMem(asm.R7, asm.R1, contextTask, asm.DWord),
		asm.JEq.Imm(asm.R7, 0, "out"),
	}
	if iterator == "task_file" {
		all = append(all,
			asm.LoadMem(asm.R8, asm.R1, contextFile, asm.DWord),
			asm.JEq.Imm(asm.R8, 0, "out"),
			asm.LoadMem(asm.R9, asm.R1, contextFD, asm.Word))
	}
	all = append(append(all, body...), asm.Mov.Imm(asm.R0, 0).WithSymbol("out"), asm.Return())
	return kmem.Load(&ebpf.ProgramSpec{
		Name: "pagurus_probes", Type: ebpf.Tracing, AttachType: ebpf.AttachTraceIter, AttachTo: iterator, Instructions: all, License: "Dual MIT/GPL",
	})
}

// stackWords is how many words a program collects on its 512-byte stack before it writes them.
const stackWords = 60

// writeWords writes one word for each probe.
func writeWords(types *btf.Spec, probes []probe) (all asm.Instructions, err error) {
	for group := range slices.Chunk(probes, stackWords) {
		var last firstStep
		for i, probe := range group {
			reading, err := probe.instructions(types, int16(8*(i-len(group))), int16(-8*len(group)-8), &last)
			if err != nil {
				return nil, err
			}
			all = append(all, reading...)
		}
		all = append(all, writeStack(8*len(group))...)
	}
	return all, nil
}

// writeBlock writes the bytes at the address in R8, or zeros if they cannot be read.
func writeBlock(bytes int) (all asm.Instructions) {
	for at := 0; at < bytes; at += 8 * stackWords {
		n := min(bytes-at, 8*stackWords)
		all = append(all,
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, int32(-n)),
			asm.Mov.Imm(asm.R2, int32(n)),
			asm.Mov.Reg(asm.R3, asm.R8),
			asm.Add.Imm(asm.R3, int32(at)),
			asm.FnProbeReadKernel.Call())
		all = append(all, writeStack(n)...)
	}
	return all
}

// loadAddress puts into R8 the address that offsets lead to from the task. All but the last are those of pointers.
func loadAddress(offsets []int32) asm.Instructions {
	all := asm.Instructions{asm.Mov.Reg(asm.R3, asm.R7)}
	for _, offset := range offsets[:len(offsets)-1] {
		all = append(all,
			asm.Add.Imm(asm.R3, offset),
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, -8),
			asm.Mov.Imm(asm.R2, 8),
			asm.FnProbeReadKernel.Call(),
			asm.LoadMem(asm.R3, asm.RFP, -8, asm.DWord))
	}
	return append(all, asm.Mov.Reg(asm.R8, asm.R3), asm.Add.Imm(asm.R8, offsets[len(offsets)-1]))
}

// writeStack writes the top of the stack to the iterator's output.
func writeStack(bytes int) asm.Instructions {
	return asm.Instructions{
		asm.LoadMem(asm.R1, asm.R6, 0, asm.DWord), // struct bpf_iter_meta: seq is the first
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, int32(-bytes)),
		asm.Mov.Imm(asm.R3, int32(bytes)),
		asm.FnSeqWrite.Call(),
	}
}

// Paths that no struct member spells.
const (
	pathFile    = "file"    // the address of the struct file
	pathFD      = "fd"      // the descriptor's number
	pathClock   = "clock"   // CLOCK_MONOTONIC of the initial time namespace
	pathCloExec = "cloexec" // the word of the table's close-on-exec bitmap that has the descriptor's bit
	pathRest    = "rest"    // a word that an earlier probe has filled
)

// A firstStep is the pointer that the stack holds below the scratch word. Adjacent probes often start with the same one.
type firstStep struct {
	object asm.Register
	offset int32
}

// instructions store the word at an offset of the stack. R7 is the task, R8 the file and R9 its descriptor.
func (p probe) instructions(types *btf.Spec, to, scratch int16, last *firstStep) (asm.Instructions, error) {
	switch p.path {
	case pathRest:
		return nil, nil
	case pathFile:
		return asm.Instructions{asm.StoreMem(asm.RFP, to, asm.R8, asm.DWord)}, nil
	case pathFD:
		return asm.Instructions{asm.StoreMem(asm.RFP, to, asm.R9, asm.DWord)}, nil
	case pathClock:
		return asm.Instructions{asm.FnKtimeGetNs.Call(), asm.StoreMem(asm.RFP, to, asm.R0, asm.DWord)}, nil
	}
	indexed := p.path == pathCloExec
	if indexed {
		p.path = "task_struct.files>files_struct.fdt>fdtable.close_on_exec>*"
	}
	all := asm.Instructions{asm.Mov.Imm(asm.R1, 0), asm.StoreMem(asm.RFP, to, asm.R1, asm.DWord)}
	offsets, bytes, err := p.resolve(types)
	if err != nil {
		if p.optional {
			err = nil
		}
		return all, err
	}
	object := asm.R8
	if strings.HasPrefix(p.path, "task_struct.") {
		object = asm.R7
	}
	all = append(all, asm.Mov.Reg(asm.R3, object))
	if p.typed {
		for _, offset := range offsets[:len(offsets)-1] {
			all = append(all, asm.LoadMem(asm.R3, asm.R3, int16(offset), asm.DWord))
		}
		size := map[int]asm.Size{1: asm.Byte, 2: asm.Half, 4: asm.Word, 8: asm.DWord}[bytes]
		return append(all, asm.LoadMem(asm.R3, asm.R3, int16(offsets[len(offsets)-1]), size), asm.StoreMem(asm.RFP, to, asm.R3, asm.DWord)), nil
	}
	for i, offset := range offsets {
		into, size, read := scratch, 8, asm.FnProbeReadKernel
		if i == len(offsets)-1 {
			if into, size = to, bytes; p.text > 0 {
				size, read = p.text, asm.FnProbeReadKernelStr
			}
		} else if i == 0 {
			if into = scratch - 8; *last == (firstStep{object, offset}) {
				all = append(all, asm.LoadMem(asm.R3, asm.RFP, into, asm.DWord))
				continue
			}
			*last = firstStep{object, offset}
		}
		if into == to && indexed {
			all = append(all, asm.Mov.Reg(asm.R1, asm.R9), asm.RSh.Imm(asm.R1, 6), asm.LSh.Imm(asm.R1, 3), asm.Add.Reg(asm.R3, asm.R1))
		}
		all = append(all,
			asm.Add.Imm(asm.R3, offset),
			asm.Mov.Reg(asm.R1, asm.RFP),
			asm.Add.Imm(asm.R1, int32(into)),
			asm.Mov.Imm(asm.R2, int32(size)),
			read.Call(),
			asm.LoadMem(asm.R3, asm.RFP, into, asm.DWord))
	}
	return all, nil
}

// A record is the output for one object.
type record []byte

func (r record) word(i int) uint64 { return binary.NativeEndian.Uint64(r[8*i:]) }

// each calls visit with the records of a process until it returns false. A record is valid only during the call.
func (p *prober) each(pid int, visit func(record) bool) error {
	iterator, err := openTaskIterator(p.program.FD(), pid)
	if err != nil {
		return err
	}
	defer iterator.Close()
	size := 8 * p.words
	for buffer := make([]byte, 16*size); ; buffer = make([]byte, min(4*len(buffer), 256*size)) {
		n, err := io.ReadFull(iterator, buffer)
		for at := 0; at+size <= n; at += size {
			if !visit(buffer[at : at+size]) {
				return nil
			}
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
