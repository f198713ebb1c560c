package delta

import (
	"reflect"
	"unsafe"
)

// Nearly all of the encoder's work is comparison, which is several times slower through reflect.

// Equal reports whether two values have the same exported content.
func Equal[T any](a, b *T) bool {
	return nodeOf(reflect.TypeFor[T]()).equalAt(unsafe.Pointer(a), unsafe.Pointer(b))
}

// equal compares two addressable values of the node's type.
func (n *node) equal(a, b reflect.Value) bool {
	return n.equalAt(unsafe.Pointer(a.UnsafeAddr()), unsafe.Pointer(b.UnsafeAddr()))
}

func (n *node) equalAt(a, b unsafe.Pointer) bool {
	switch n.form {
	case formBool, formInt, formUint:
		return n.equalRun(a, b, 1)
	case formString:
		return *(*string)(a) == *(*string)(b)
	case formStruct:
		for _, r := range n.runs {
			x, y := unsafe.Add(a, r.offset), unsafe.Add(b, r.offset)
			if unsafe.String((*byte)(x), r.size) != unsafe.String((*byte)(y), r.size) && (r.node == nil || !r.node.equalAt(x, y)) {
				return false
			}
		}
		return true
	case formArray:
		return n.elem.equalRun(a, b, n.typ.Len())
	case formPointer:
		x, y := *(*unsafe.Pointer)(a), *(*unsafe.Pointer)(b)
		return x == y || x != nil && y != nil && n.elem.equalAt(x, y)
	case formSlice, formBytes:
		x, y := *(*[]byte)(a), *(*[]byte)(b) // only the header is used
		if len(x) != len(y) || len(x) == 0 {
			return len(x) == len(y) && (x == nil) == (y == nil)
		}
		return n.elem.equalRun(unsafe.Pointer(&x[0]), unsafe.Pointer(&y[0]), len(x))
	case formOpaque:
		if unsafe.String((*byte)(a), n.size) == unsafe.String((*byte)(b), n.size) {
			return true
		}
		return reflect.NewAt(n.typ, a).Elem().Equal(reflect.NewAt(n.typ, b).Elem())
	}
	return reflect.DeepEqual(reflect.NewAt(n.typ, a).Interface(), reflect.NewAt(n.typ, b).Interface())
}

// equalRun compares count adjacent values.
func (n *node) equalRun(a, b unsafe.Pointer, count int) bool {
	if n.form <= formUint {
		return unsafe.String((*byte)(a), count*int(n.size)) == unsafe.String((*byte)(b), count*int(n.size))
	}
	for i := range uintptr(count) {
		if !n.equalAt(unsafe.Add(a, i*n.size), unsafe.Add(b, i*n.size)) {
			return false
		}
	}
	return true
}

// sameIn compares a field of two addressable structs.
func (f field) sameIn(a, b reflect.Value) bool {
	return f.equalAt(unsafe.Add(unsafe.Pointer(a.UnsafeAddr()), f.offset), unsafe.Add(unsafe.Pointer(b.UnsafeAddr()), f.offset))
}
