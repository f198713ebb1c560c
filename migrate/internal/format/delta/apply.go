package delta

import (
	"encoding"
	"encoding/binary"
	"errors"
	"math"
	"reflect"
)

// ErrInvalid says that a patch is malformed, or would allocate too much memory.
var ErrInvalid = errors.New("invalid or oversized patch")

// Apply changes v by a patch from [Diff], and allocates at most about maxBytes.
// No two parts of v may share memory, which holds for any value that Apply has
// built from zero. After an error, v is partly changed.
func Apply[T any](v *T, patch []byte, maxBytes int) error {
	d := decoder{in: patch, budget: maxBytes}
	d.patch(nodeOf(reflect.TypeFor[T]()), reflect.ValueOf(v).Elem())
	if d.failed || len(d.in) > 0 {
		return ErrInvalid
	}
	return nil
}

// A decoder reads only zeros after a failure, which ends every list.
type decoder struct {
	in     []byte
	budget int
	failed bool
}

func (d *decoder) require(ok bool) bool {
	if !ok {
		d.in, d.failed = nil, true
	}
	return ok
}

func (d *decoder) word() uint64 {
	v, n := binary.Uvarint(d.in)
	if d.require(n > 0) {
		d.in = d.in[n:]
	}
	return v
}

func (d *decoder) number(most int) int {
	if v := d.word(); d.require(v <= uint64(most)) {
		return int(v)
	}
	return 0
}

func (d *decoder) take(n int) (data []byte) {
	if d.require(n <= len(d.in)) {
		data, d.in = d.in[:n], d.in[n:]
	}
	return data
}

// spend charges an allocation of count values to the budget.
func (d *decoder) spend(n *node, count int) bool {
	d.budget -= count * max(int(n.size), 1)
	return d.require(d.budget >= 0)
}

// changes calls apply for each index in a list of changes to count items.
func (d *decoder) changes(count int, apply func(i int)) {
	for next := 0; ; {
		distance := d.number(count - next)
		if distance == 0 {
			return
		}
		next += distance
		apply(next - 1)
	}
}

func (d *decoder) patch(n *node, v reflect.Value) {
	length := 0
	if n.form >= formPointer {
		if length = d.number(math.MaxInt32) - 1; length < 0 {
			v.SetZero()
			return
		}
	}
	switch n.form {
	case formBool:
		v.SetBool(d.number(1) == 1)
	case formInt:
		w := d.word()
		if x := int64(w>>1) ^ -int64(w&1); d.require(!v.OverflowInt(x)) {
			v.SetInt(x)
		}
	case formUint:
		if x := d.word(); d.require(!v.OverflowUint(x)) {
			v.SetUint(x)
		}
	case formString:
		v.SetString(string(d.take(d.number(len(d.in)))))
	case formOpaque:
		d.require(v.Addr().Interface().(encoding.BinaryUnmarshaler).UnmarshalBinary(d.take(d.number(len(d.in)))) == nil)
	case formStruct:
		d.changes(len(n.fields), func(i int) { d.patch(n.fields[i].node, v.Field(n.fields[i].index)) })
	case formArray:
		d.changes(v.Len(), func(i int) { d.patch(n.elem, v.Index(i)) })
	case formPointer:
		if v.IsNil() {
			d.spend(n.elem, 1)
			v.Set(reflect.New(n.elem.typ))
		}
		d.patch(n.elem, v.Elem())
	case formSlice:
		d.resize(n, v, length, d.number(min(length, v.Len())))
		d.changes(v.Len(), func(i int) { d.patch(n.elem, v.Index(i)) })
	case formBytes:
		d.resize(n, v, length, 0)
		d.changes((v.Len()+blockBytes-1)/blockBytes, func(i int) {
			rest := v.Bytes()[i*blockBytes:]
			copy(rest, d.take(min(len(rest), blockBytes)))
		})
	case formMap:
		v.Set(reflect.MakeMap(n.typ))
		for ; length > 0 && !d.failed && d.spend(n.key, 1) && d.spend(n.elem, 1); length-- {
			key, value := reflect.New(n.key.typ).Elem(), reflect.New(n.elem.typ).Elem()
			d.patch(n.key, key)
			d.patch(n.elem, value)
			v.SetMapIndex(key, value)
		}
	}
}

// resize gives a slice another length. Its last kept elements stay at the end, and the others at the start.
func (d *decoder) resize(n *node, v reflect.Value, length, kept int) {
	if length == v.Len() && !v.IsNil() || !d.spend(n.elem, length) {
		return
	}
	resized := reflect.MakeSlice(n.typ, length, length)
	if old := v.Len(); old > 0 {
		reflect.Copy(resized, v.Slice(0, min(old, length)-kept))
		reflect.Copy(resized.Slice(length-kept, length), v.Slice(old-kept, old))
	}
	v.Set(resized)
}
