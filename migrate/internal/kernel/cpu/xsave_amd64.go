package cpu

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// The standard XSAVE format (Intel SDM volume 1, section 13.4).
const (
	maskOffset     = 464 // XCR0, stored by ptrace (USER_XSTATE_XCR0_WORD, arch/x86/include/asm/user.h)
	inUseOffset    = 512 // XSTATE_BV
	extendedOffset = 576 // everything before it is the same on all processors
	componentPKRU  = 9
)

// A layout locates the extended components by their numbers.
type layout = map[int]image.XStateComponent

func at(offset, size uint32) image.XStateComponent {
	return image.XStateComponent{Offset: offset, Bytes: size}
}

// The two common layouts; AMD leaves no room for MPX. Images omit a layout that
// these tables imply, so the tables are part of the image format: do not change them.
var (
	intelLayout = layout{
		2: at(576, 256), 3: at(960, 64), 4: at(1024, 64), 5: at(1088, 64), 6: at(1152, 512), 7: at(1664, 1024),
		9: at(2688, 8), 17: at(2752, 64), 18: at(2816, 8192), 19: at(960, 128),
	}
	amdLayout = layout{2: at(576, 256), 5: at(832, 64), 6: at(896, 512), 7: at(1408, 1024), 9: at(2432, 8)}
)

// extended yields the components of a mask other than x87 and SSE.
func extended(mask uint64) iter.Seq[int] {
	return func(yield func(int) bool) {
		for component := 2; component < 64; component++ {
			if mask&(1<<component) != 0 && !yield(component) {
				return
			}
		}
	}
}

// layoutOf returns the recorded layout, or else the common one that gives the
// area its size. The vendor does not decide: emulators mix the two. The result
// is nil if neither fits.
func layoutOf(c image.CPU) layout {
	if len(c.XStateLayout) > 0 {
		return c.XStateLayout
	}
	for _, common := range []layout{intelLayout, amdLayout} {
		found, end, complete := layout{}, extendedOffset, true
		for component := range extended(c.XStateMask) {
			place, ok := common[component]
			found[component], end, complete = place, max(end, int(place.Offset+place.Bytes)), complete && ok
		}
		if complete && end == c.XStateBytes {
			return found
		}
	}
	return nil
}

// cpuidComponent returns EAX, EBX and ECX of CPUID leaf 0xD.
func cpuidComponent(component uint32) (size, offset, flags uint32)

// Describe fills in the XSAVE fields of c from the state of a local thread.
func Describe(c *image.CPU, state []byte) {
	describe(c, state, func(component uint32) (size, offset uint32) {
		size, offset, _ = cpuidComponent(component)
		return size, offset
	})
}

func describe(c *image.CPU, state []byte, cpuid func(uint32) (size, offset uint32)) {
	if c.XStateBytes = len(state); len(state) < extendedOffset {
		return
	}
	c.XStateMask = binary.LittleEndian.Uint64(state[maskOffset:])
	actual := layout{}
	for component := range extended(c.XStateMask) {
		size, offset := cpuid(uint32(component))
		actual[component] = at(offset, size)
	}
	if !maps.Equal(actual, layoutOf(*c)) { // older agents refuse images with this field
		c.XStateLayout = actual
	}
}

// SameFormat reports whether XSAVE areas need no conversion. An older agent
// cannot describe an unusual layout; it is assumed to match on the same kind of processor.
func SameFormat(from, to image.CPU) bool {
	if from.XStateMask != to.XStateMask || from.XStateBytes != to.XStateBytes {
		return false
	}
	if source := layoutOf(from); source != nil {
		return maps.Equal(source, layoutOf(to))
	}
	return from.Vendor == to.Vendor
}

// Convert translates a thread's XSAVE area for another processor. It fails if a
// component that holds data has no place there. PKRU is exempt: it always holds
// data, but matters only to a process that has protection keys.
func Convert(state []byte, from, to image.CPU) ([]byte, error) {
	if len(state) == to.XStateBytes && SameFormat(from, to) {
		return state, nil
	}
	if len(state) < extendedOffset || to.XStateBytes < extendedOffset {
		return nil, fmt.Errorf("an XSAVE area of %d bytes cannot be converted to one of %d", len(state), to.XStateBytes)
	}
	converted := make([]byte, to.XStateBytes)
	copy(converted, state[:extendedOffset])
	inUse := binary.LittleEndian.Uint64(state[inUseOffset:])
	source, target := layoutOf(from), layoutOf(to)
	for component := range extended(inUse) {
		data, room := slice(state, source[component]), slice(converted, target[component])
		switch {
		case len(data) == 0:
			return nil, fmt.Errorf("the position of the %s registers in the source's XSAVE area is unknown", componentFeature(component))
		case len(room) >= len(data):
			copy(room, data)
		case slices.Max(data[len(room):]) != 0 && component != componentPKRU:
			return nil, fmt.Errorf("the %s registers are in use, and the destination's CPU lacks them", componentFeature(component))
		case copy(room, data) == 0:
			inUse &^= 1 << component
		}
	}
	binary.LittleEndian.PutUint64(converted[maskOffset:], to.XStateMask)
	binary.LittleEndian.PutUint64(converted[inUseOffset:], inUse)
	return converted, nil
}

// slice returns a component's bytes, or nil if they lie outside the extended region.
func slice(area []byte, c image.XStateComponent) []byte {
	if c.Offset < extendedOffset || int(c.Offset)+int(c.Bytes) > len(area) {
		return nil
	}
	return area[c.Offset:][:c.Bytes]
}
