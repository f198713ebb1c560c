// Package vdso lets a program that was born under another kernel go on using the vDSO that it found there (vdso(7)): it remembers the
// addresses of functions in it. The old code stays where it was, as ordinary memory, in which each function is
// a jump to the same one of this kernel's vDSO, which stands elsewhere:
//
//	                   at the source                 here
//	the program ─────▶ [vdso] of its kernel          Redirect of that ──┐
//	                                                 [vdso] of this one ◀┘
//
// Nobody may be in the middle of a function when the program moves. Redirect may be repeated for the next kernel, of the code as it is then:
// who is in the middle of what Redirect has written finds the same there.
package vdso

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
)

// functions finds where in its code a vDSO has which. That may come from anybody, and elf.NewFile would make gigabytes of a few pages: it
// inflates sections, and copies names as often as they are referred to.
func functions(code []byte) (map[string]elf.Symbol, error) {
	symbols, names, err := dynamicSymbols(code)
	if err != nil {
		return nil, fmt.Errorf("reading vDSO symbols: %w", err)
	}
	all := make(map[string]elf.Symbol)
	for _, s := range symbols {
		const longest = 64
		text, _, _ := bytes.Cut(part(names, uint64(s.Name), longest), []byte{0})
		name, ok := strings.CutPrefix(string(text), "__vdso_") // the others are second names of these
		if !ok || elf.ST_TYPE(s.Info) != elf.STT_FUNC {
			continue
		}
		if s.Value >= uint64(len(code)) || s.Size > uint64(len(code))-s.Value {
			return nil, fmt.Errorf("vDSO function %s is out of bounds", text)
		}
		all[name] = elf.Symbol{Value: s.Value, Size: s.Size}
	}
	return all, nil
}

// dynamicSymbols finds their table, and that of their names (elf(5)).
func dynamicSymbols(code []byte) (symbols []elf.Sym64, names []byte, err error) {
	var header elf.Header64
	if _, err := binary.Decode(code, littleEndian, &header); err != nil || !bytes.HasPrefix(code, []byte(elf.ELFMAG)) {
		return nil, nil, errors.New("not an ELF file")
	}
	sections := make([]elf.Section64, header.Shnum)
	if _, err := binary.Decode(part(code, header.Shoff, uint64(len(code))), littleEndian, sections); err != nil {
		return nil, nil, err
	}
	for _, s := range sections {
		if elf.SectionType(s.Type) == elf.SHT_DYNSYM && int(s.Link) < len(sections) {
			table := part(code, s.Off, s.Size)
			symbols = make([]elf.Sym64, len(table)/elf.Sym64Size)
			_, err := binary.Decode(table, littleEndian, symbols)
			return symbols, part(code, sections[s.Link].Off, sections[s.Link].Size), err
		}
	}
	return nil, nil, elf.ErrNoSymbols
}

// part is what b has of so many bytes from an offset on.
func part(b []byte, offset, size uint64) []byte {
	b = b[min(offset, uint64(len(b))):]
	return b[:min(size, uint64(len(b)))]
}

// Redirect returns the code of a vDSO in which each function leads to the one of that name in another vDSO, which stands at an
// address. What that lacks is a system call; what is none fails with ENOSYS, as if it had never been there.
func Redirect(old, here []byte, at uint64) ([]byte, error) {
	from, err := functions(old)
	if err != nil {
		return nil, err
	}
	to, err := functions(here)
	if err != nil {
		return nil, err
	}
	redirected := bytes.Clone(old)
	for name, f := range from {
		instructions := call(name)
		if target, ok := to[name]; ok && name != random && !bytes.HasPrefix(old[f.Value:], instructions) {
			instructions = jump(at + target.Value)
		}
		if uint64(len(instructions)) > f.Size {
			return nil, fmt.Errorf("vDSO function %s is too short to patch (%d bytes)", name, f.Size)
		}
		copy(redirected[f.Value:], instructions)
	}
	return redirected, nil
}

// random has memory of the program's for its state, which is another kernel's, and may have been copied: it is left alone.
const random = "getrandom"

// littleEndian is how numbers lie in instructions and tables.
var littleEndian = binary.LittleEndian
