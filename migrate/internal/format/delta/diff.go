package delta

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/binary"
	"reflect"
)

// Diff returns the patch that turns old into now.
func Diff[T any](old, now *T) ([]byte, error) {
	var e encoder
	e.patch(nodeOf(reflect.TypeFor[T]()), reflect.ValueOf(old).Elem(), reflect.ValueOf(now).Elem())
	return e.out, e.err
}

type encoder struct {
	out []byte
	err error
}

func (e *encoder) number(n int) { e.out = binary.AppendUvarint(e.out, uint64(n)) }

// index starts one entry of a list of changes. next is the index after the previous entry.
func (e *encoder) index(i int, next *int) {
	e.number(i - *next + 1)
	*next = i + 1
}

func (e *encoder) patch(n *node, old, now reflect.Value) {
	if n.form >= formPointer && now.IsNil() {
		e.number(0)
		return
	}
	switch n.form {
	case formBool:
		if now.Bool() {
			e.number(1)
		} else {
			e.number(0)
		}
	case formInt:
		e.out = binary.AppendVarint(e.out, now.Int())
	case formUint:
		e.out = binary.AppendUvarint(e.out, now.Uint())
	case formString:
		e.number(now.Len())
		e.out = append(e.out, now.String()...)
	case formOpaque:
		data, err := now.Addr().Interface().(encoding.BinaryMarshaler).MarshalBinary()
		e.number(len(data))
		e.out, e.err = append(e.out, data...), cmp.Or(e.err, err)
	case formStruct:
		e.fields(n, old, now)
	case formArray:
		e.elements(n.elem, old, now, 0)
	case formPointer:
		if old.IsNil() {
			old = n.elem.zero.Addr()
		}
		e.number(1)
		e.patch(n.elem, old.Elem(), now.Elem())
	case formSlice:
		kept := commonEnd(n.elem, old, now)
		e.number(now.Len() + 1)
		e.number(kept)
		e.elements(n.elem, old, now, kept)
	case formBytes:
		e.number(now.Len() + 1)
		e.blocks(old.Bytes(), now.Bytes())
	case formMap:
		e.number(now.Len() + 1)
		key, value := reflect.New(n.key.typ).Elem(), reflect.New(n.elem.typ).Elem()
		for entry := now.MapRange(); entry.Next(); {
			key.SetIterKey(entry)
			value.SetIterValue(entry)
			e.patch(n.key, n.key.zero, key)
			e.patch(n.elem, n.elem.zero, value)
		}
	}
}

func (e *encoder) fields(n *node, old, now reflect.Value) {
	next := 0
	for i, f := range n.fields {
		if !f.omitEmpty && f.sameIn(old, now) {
			continue
		}
		from, to := old.Field(f.index), now.Field(f.index)
		if f.omitEmpty && to.Len() == 0 {
			to = f.zero
		}
		if !f.omitEmpty || !f.equal(from, to) {
			e.index(i, &next)
			e.patch(f.node, from, to)
		}
	}
	e.number(0)
}

// commonEnd counts the elements that an insertion or a removal has only shifted.
func commonEnd(elem *node, old, now reflect.Value) (kept int) {
	a, b := old.Len(), now.Len()
	for a != b && kept < min(a, b) && elem.equal(old.Index(a-kept-1), now.Index(b-kept-1)) {
		kept++
	}
	return kept
}

func (e *encoder) elements(elem *node, old, now reflect.Value, kept int) {
	next := 0
	for i := range now.Len() - kept {
		from := elem.zero
		if i < old.Len()-kept {
			from = old.Index(i)
		}
		if !elem.equal(from, now.Index(i)) {
			e.index(i, &next)
			e.patch(elem, from, now.Index(i))
		}
	}
	e.number(0)
}

func (e *encoder) blocks(old, now []byte) {
	next := 0
	for at := 0; at < len(now); at += blockBytes {
		var from [blockBytes]byte
		copy(from[:], old[min(at, len(old)):])
		if block := now[at:min(at+blockBytes, len(now))]; !bytes.Equal(from[:len(block)], block) {
			e.index(at/blockBytes, &next)
			e.out = append(e.out, block...)
		}
	}
	e.number(0)
}
