package kmem

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/cilium/ebpf/btf"
)

// A Field is a part of a struct: bytes, or bits of some. The zero value is none.
type Field struct{ bit, bits uint32 }

// Find finds what a path of members leads to, as "tw_sk.__tw_common.skc_state", from anonymous
// structs and unions on, too. A bit field lies within eight bytes of where it begins.
func Find(s *btf.Struct, path string) (f Field, ok bool) {
	members, at := s.Members, btf.Bits(0)
	for {
		name, rest, more := strings.Cut(path, ".")
		m, offset, ok := member(members, name)
		if !ok {
			return Field{}, false
		}
		at += offset
		if !more {
			return fieldOf(m, at)
		}
		members, path = inside(m.Type), rest
	}
}

// Has reports whether there is a struct of a name in which Find finds a path.
func Has(types *btf.Spec, name, path string) bool {
	var s *btf.Struct
	if types.TypeByName(name, &s) != nil {
		return false
	}
	_, ok := Find(s, path)
	return ok
}

// inside are the members of a struct or union; others have none.
func inside(t btf.Type) []btf.Member {
	switch t := btf.UnderlyingType(t).(type) {
	case *btf.Struct:
		return t.Members
	case *btf.Union:
		return t.Members
	}
	return nil
}

func fieldOf(m btf.Member, at btf.Bits) (Field, bool) {
	if m.BitfieldSize > 0 {
		return Field{uint32(at), uint32(m.BitfieldSize)}, true
	}
	size, err := btf.Sizeof(m.Type)
	return Field{uint32(at), uint32(size) * 8}, err == nil
}

// member finds one, in anonymous structs and unions, too.
func member(members []btf.Member, name string) (m btf.Member, at btf.Bits, ok bool) {
	for _, m := range members {
		if m.Name != "" {
			if m.Name == name {
				return m, m.Offset, true
			}
			continue
		}
		if found, offset, ok := member(inside(m.Type), name); ok {
			return found, m.Offset + offset, true
		}
	}
	return m, 0, false
}

// Rest are all parts of a struct but those of some names, as bytes.
func Rest(s *btf.Struct, but []string) []Field {
	var not []Field
	for _, name := range but {
		if f, ok := Find(s, name); ok {
			not = append(not, f)
		}
	}
	return pieces(int(s.Size), not, false)
}

// Join are the bytes of all of some fields of a struct, in few pieces.
func Join(all []Field) []Field {
	bytes := 0
	for _, f := range all {
		bytes = max(bytes, f.end())
	}
	return pieces(bytes, all, true)
}

// pieces are the bytes that belong to some fields, or those that do not.
func pieces(bytes int, fields []Field, belong bool) (all []Field) {
	in := make([]bool, bytes)
	for _, f := range fields {
		for at := f.Offset(); at < f.end(); at++ {
			in[at] = true
		}
	}
	for at := range in {
		switch last := len(all) - 1; {
		case in[at] != belong:
		case last >= 0 && all[last].end() == at:
			all[last].bits += 8
		default:
			all = append(all, Field{uint32(at) * 8, 8})
		}
	}
	return all
}

// Offset is the byte in which it begins.
func (f Field) Offset() int { return int(f.bit / 8) }

// end is the byte behind it.
func (f Field) end() int { return int(f.bit+f.bits+7) / 8 }

// Within is the same field of a struct that is part of another one, from a byte on.
func (f Field) Within(offset int) Field { return Field{f.bit + uint32(offset)*8, f.bits} }

// Bytes are its bytes in a copy of the struct, of a bit field those that have parts of it.
func (f Field) Bytes(b []byte) []byte { return b[f.Offset():f.end()] }

// Number reads it in a copy of the struct, if it has eight bytes at most. None is 0.
func (f Field) Number(b []byte) uint64 {
	var word [8]byte
	copy(word[:], b[f.Offset():])
	n := binary.NativeEndian.Uint64(word[:]) >> (f.bit % 8)
	if f.bits < 64 {
		n &= 1<<f.bits - 1
	}
	return n
}

// IsZero reports a field of any length of which no bit is set. None is zero.
func (f Field) IsZero(b []byte) bool {
	if f.bits <= 64 {
		return f.Number(b) == 0
	}
	return !slices.ContainsFunc(f.Bytes(b), func(b byte) bool { return b != 0 })
}

// AppendTo appends what it is in a copy of the struct, and nothing beside it.
func (f Field) AppendTo(to, b []byte) []byte {
	if f.bit%8 == 0 && f.bits%8 == 0 {
		return append(to, f.Bytes(b)...)
	}
	return binary.NativeEndian.AppendUint64(to, f.Number(b))
}
