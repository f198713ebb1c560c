package kmem

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"

	"github.com/cilium/ebpf/btf"
)

// Structs reads structs of the kernel by their names, and those of their members, where time is
// of no importance. It may be used from any goroutine.
type Structs struct {
	*Memory
	shapes map[string]shape
}

// A shape is what is kept of the description of a struct.
type shape struct {
	bytes   int
	members map[string]Field
}

// NewStructs prepares for some members (paths, as for Find) of some structs. What this kernel does not
// have is an error when it is read. The caller needs what NewMemory needs.
func NewStructs(types *btf.Spec, wanted map[string][]string) (*Structs, error) {
	all := &Structs{shapes: make(map[string]shape)}
	for name, members := range wanted {
		var in *btf.Struct
		if types.TypeByName(name, &in) != nil {
			continue
		}
		s := shape{int(in.Size), make(map[string]Field)}
		for _, member := range members {
			if f, ok := Find(in, member); ok {
				s.members[member] = f
			}
		}
		all.shapes[name] = s
	}
	var err error
	all.Memory, err = NewMemory(types)
	return all, err
}

// A Struct is a copy of one. It has its first error in common with all that were reached from it; what
// could not be read is zero.
type Struct struct {
	At uint64 // where the original is

	all  *Structs
	name string
	copy []byte
	err  *error
}

// Struct copies the one at an address.
func (all *Structs) Struct(name string, at uint64) Struct {
	return Struct{all: all, err: new(error)}.Other(name, at)
}

// Other copies a struct from anywhere.
func (s Struct) Other(name string, at uint64) Struct {
	shape, ok := s.all.shapes[name]
	if !ok {
		s.fail(fmt.Errorf("this kernel has no struct %s: %w", name, errors.ErrUnsupported))
	}
	s.name, s.At, s.copy = name, at, s.Raw(at, shape.bytes)
	return s
}

func (s Struct) fail(err error) {
	if *s.err == nil {
		*s.err = err
	}
}

// Err is that error: errors.ErrUnsupported if the kernel lacks a struct or a member.
func (s Struct) Err() error { return *s.err }

func (s Struct) field(member string) Field {
	f, ok := s.all.shapes[s.name].members[member]
	if !ok {
		s.fail(fmt.Errorf("this kernel's struct %s has no %s: %w", s.name, member, errors.ErrUnsupported))
	}
	return f
}

// IsSet reports a member that this kernel has, and that is not zero.
func (s Struct) IsSet(member string) bool {
	return !s.all.shapes[s.name].members[member].IsZero(s.copy)
}

// Number is a member of eight bytes at most.
func (s Struct) Number(member string) uint64 { return s.field(member).Number(s.copy) }

// Bytes are those of a member.
func (s Struct) Bytes(member string) []byte { return s.field(member).Bytes(s.copy) }

// Address is where the original of a member is.
func (s Struct) Address(member string) uint64 { return s.At + uint64(s.field(member).Offset()) }

// Raw copies bytes from anywhere.
func (s Struct) Raw(at uint64, bytes int) []byte {
	b := make([]byte, bytes)
	s.fail(s.all.Read(at, b))
	return b
}

// Word reads a pointer, or a long, from anywhere.
func (s Struct) Word(at uint64) uint64 { return binary.NativeEndian.Uint64(s.Raw(at, 8)) }

// Follow copies the struct that a member points to.
func (s Struct) Follow(member, name string) Struct { return s.Other(name, s.Number(member)) }

// List copies those of a list that begins at a member, goes on by a member of each, and ends with NULL.
func (s Struct) List(first, name, next string) iter.Seq[Struct] {
	const most = 1 << 16 // one that changes may lead in a circle
	return func(yield func(Struct) bool) {
		at := s.Number(first)
		for n := 0; at != 0; n++ {
			if n == most {
				s.fail(fmt.Errorf("unterminated list of struct %s", name))
			}
			one := s.Other(name, at)
			if s.Err() != nil || !yield(one) {
				return
			}
			at = one.Number(next)
		}
	}
}
