// Package delta encodes the difference between two values of a plain Go type,
// and applies it in place. Applying costs time in proportion to the change.
//
// A patch has no field names, so both sides must have the same type: compare
// [Schema] first. Patches are never stored. All numbers are unsigned varints:
//
//	bool, integer   the value; signed ones are zigzag-encoded
//	string          length, bytes
//	opaque struct   length, the result of MarshalBinary
//	struct          changes, where an index is that of a field
//	array           changes
//	pointer         0 for nil; or 1, patch
//	slice           0 for nil; or length+1, how many elements are kept from the old end, changes
//	[]byte          0 for nil; or length+1, changes, where an index is that of a 64-byte block
//	map             0 for nil; or length+1, then each key and value as a patch of the zero value
//	changes         (distance from the previous index or from -1, patch)..., 0
//
// The result equals a round trip through CBOR: unexported fields are ignored,
// and an empty slice or map in an omitempty field becomes nil.
//
// [Apply] accepts untrusted input. All functions may be called from any goroutine.
package delta
