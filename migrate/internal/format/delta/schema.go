package delta

import (
	"encoding"
	"fmt"
	"hash/fnv"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// formatVersion changes the schema of every type when the encoding changes.
const formatVersion = 1

// blockBytes is the unit in which byte slices are compared.
const blockBytes = 64

// A form says how values of a type are encoded.
type form int

const (
	formBool form = iota
	formInt
	formUint
	formString
	formOpaque
	formStruct
	formArray
	formPointer
	formSlice
	formBytes
	formMap
)

// A node describes one type. Types must not be recursive.
type node struct {
	form      form
	typ       reflect.Type
	size      uintptr
	zero      reflect.Value // addressable, and never modified
	fields    []field
	runs      []run // the fields in the order of comparison
	key, elem *node
}

type field struct {
	*node
	index     int
	offset    uintptr
	omitEmpty bool
}

var nodes sync.Map // by reflect.Type

func nodeOf(t reflect.Type) *node {
	if n, ok := nodes.Load(t); ok {
		return n.(*node)
	}
	n := &node{typ: t, size: t.Size(), zero: reflect.New(t).Elem()}
	switch kind := t.Kind(); {
	case kind == reflect.Bool:
		n.form = formBool
	case n.zero.CanInt():
		n.form = formInt
	case n.zero.CanUint():
		n.form = formUint
	case kind == reflect.String:
		n.form = formString
	case kind == reflect.Struct && t.Implements(reflect.TypeFor[encoding.BinaryMarshaler]()):
		n.form = formOpaque
	case kind == reflect.Struct:
		n.form, n.fields = formStruct, fieldsOf(t)
		n.runs = runsOf(n.fields)
	case kind == reflect.Array:
		n.form, n.elem = formArray, nodeOf(t.Elem())
	case kind == reflect.Pointer:
		n.form, n.elem = formPointer, nodeOf(t.Elem())
	case kind == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		n.form, n.elem = formBytes, nodeOf(t.Elem())
	case kind == reflect.Slice:
		n.form, n.elem = formSlice, nodeOf(t.Elem())
	case kind == reflect.Map:
		n.form, n.key, n.elem = formMap, nodeOf(t.Key()), nodeOf(t.Elem())
	default:
		panic("delta: unsupported type " + t.String())
	}
	nodes.Store(t, n)
	return n
}

func fieldsOf(t reflect.Type) (all []field) {
	for f := range t.Fields() {
		tag := f.Tag.Get("cbor")
		if tag == "-" || !f.IsExported() && !f.Anonymous {
			continue
		}
		list := f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.Map
		all = append(all, field{nodeOf(f.Type), f.Index[0], f.Offset, list && strings.Contains(tag, ",omitempty")})
	}
	return all
}

// A run is one field of a struct or, if node is nil, adjacent numbers that can be compared as bytes.
type run struct {
	node         *node
	offset, size uintptr
}

// runsOf flattens nested structs. Numbers come first and lists last, so that a difference is found early.
func runsOf(fields []field) []run {
	var numbers, others []run
	var add func(fields []field, base uintptr)
	add = func(fields []field, base uintptr) {
		for _, f := range fields {
			switch last := len(numbers) - 1; {
			case f.form == formStruct:
				add(f.fields, base+f.offset)
			case f.form > formUint:
				others = append(others, run{f.node, base + f.offset, f.size})
			case last >= 0 && numbers[last].offset+numbers[last].size == base+f.offset:
				numbers[last].size += f.size
			default:
				numbers = append(numbers, run{nil, base + f.offset, f.size})
			}
		}
	}
	add(fields, 0)
	slices.Reverse(others) // in an image, the threads differ and follow the mappings
	return append(numbers, others...)
}

// Schema identifies the structure of T, including its field names. It is never 0.
func Schema[T any]() uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, formatVersion)
	nodeOf(reflect.TypeFor[T]()).describe(h)
	return h.Sum64() | 1
}

func (n *node) describe(w io.Writer) {
	if n == nil {
		return
	}
	fmt.Fprint(w, "(", n.form, n.size)
	for _, f := range n.fields {
		fmt.Fprint(w, " ", n.typ.Field(f.index).Name)
		f.describe(w)
	}
	n.key.describe(w)
	n.elem.describe(w)
	fmt.Fprint(w, ")")
}
