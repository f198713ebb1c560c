package image

import (
	"fmt"
	"reflect"
	"sync"
)

// maxDecodedBytes bounds the memory that one message is decoded into. That is about three million descriptors, threads and so on.
const maxDecodedBytes = 2 << 30

// Weigh refuses CBOR (RFC 8949) that may take too much memory when it is decoded into v. Its size is no bound on that: an element of one
// byte can become hundreds. Each is taken for the largest that v can have. What is malformed is left to the decoder.
func Weigh(data []byte, v any) error {
	const byteString, textString, array, pairs = 2, 3, 4, 5
	most, parts := maxDecodedBytes/largestPart(reflect.TypeOf(v)), uint64(0)
	if uint64(len(data)) <= most { // as a rule, and a process may stand still
		return nil
	}
	for len(data) > 0 {
		major, n, head := data[0]>>5, uint64(data[0]&31), 1
		if n >= 24 {
			if head += 1 << (n - 24); head > min(9, len(data)) {
				return nil
			}
			n = 0
			for _, b := range data[1:head] {
				n = n<<8 | uint64(b)
			}
		}
		data = data[head:]
		switch n = min(n, uint64(len(data))); major {
		case byteString, textString:
			data = data[n:]
		case array:
			parts += n
		case pairs:
			parts++
		}
		if parts > most {
			return fmt.Errorf("the encoding has more than %d items", most)
		}
	}
	return nil
}

var largestParts sync.Map // by type

// largestPart is the size of the largest thing that a type leads to by lists and pointers. None of ours leads to itself.
func largestPart(t reflect.Type) (size uint64) {
	if known, ok := largestParts.Load(t); ok {
		return known.(uint64)
	}
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		size = max(uint64(t.Elem().Size()), largestPart(t.Elem()))
	case reflect.Array:
		size = largestPart(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if f.IsExported() || f.Anonymous {
				size = max(size, largestPart(f.Type))
			}
		}
	}
	largestParts.Store(t, size)
	return size
}
