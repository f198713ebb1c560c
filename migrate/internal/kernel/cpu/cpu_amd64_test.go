package cpu

import (
	"bytes"
	"encoding/binary"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A recording is CPUID leaf 0xD: EAX and ECX of subleaf 0, then EAX (size) and
// EBX (offset) of each user component.
type recording struct {
	mask   uint64
	size   int
	leaves map[uint32][2]uint32
}

// The two named models are from libvirt's tests/cputestdata, the next three from
// "cpuid --raw" output on public mailing lists. The last is made up.
var recordings = map[string]recording{
	"Xeon Gold 6148": {0x2ff, 0xa88, map[uint32][2]uint32{2: {0x100, 0x240}, 3: {0x40, 0x3c0}, 4: {0x40, 0x400}, 5: {0x40, 0x440}, 6: {0x200, 0x480}, 7: {0x400, 0x680}, 9: {8, 0xa80}}},
	"EPYC 9334":      {0x2e7, 0x988, map[uint32][2]uint32{2: {0x100, 0x240}, 5: {0x40, 0x340}, 6: {0x200, 0x380}, 7: {0x400, 0x580}, 9: {8, 0x980}}},
	"Intel AVX-512":  {0x2e7, 0xa88, map[uint32][2]uint32{2: {0x100, 0x240}, 5: {0x40, 0x440}, 6: {0x200, 0x480}, 7: {0x400, 0x680}, 9: {8, 0xa80}}},
	"Intel AMX":      {0x602e7, 0x2b00, map[uint32][2]uint32{2: {0x100, 0x240}, 5: {0x40, 0x440}, 6: {0x200, 0x480}, 7: {0x400, 0x680}, 9: {8, 0xa80}, 17: {0x40, 0xac0}, 18: {0x2000, 0xb00}}},
	"AMD AVX2":       {0x207, 0x988, map[uint32][2]uint32{2: {0x100, 0x240}, 9: {8, 0x980}}},
	"unusual":        {0x207, 0x348, map[uint32][2]uint32{2: {0x100, 0x240}, 9: {8, 0x340}}},
}

// area builds an XSAVE area with distinct data in each component of inUse.
func (r recording) area(inUse uint64) []byte {
	area := make([]byte, r.size)
	copy(area, bytes.Repeat([]byte{0xee}, 416))
	binary.LittleEndian.PutUint64(area[464:], r.mask)
	binary.LittleEndian.PutUint64(area[512:], inUse)
	for component, leaf := range r.leaves {
		for i := range leaf[0] * uint32(inUse>>component&1) {
			area[leaf[1]+i] = byte(component + i%251)
		}
	}
	return area
}

func (r recording) cpu() (c image.CPU) {
	describe(&c, r.area(0), func(component uint32) (uint32, uint32) { return r.leaves[component][0], r.leaves[component][1] })
	return c
}

func TestConvert(t *testing.T) {
	for fromName, from := range recordings {
		for toName, to := range recordings {
			shared := from.mask & to.mask
			state := from.area(shared)
			binary.LittleEndian.PutUint64(state[512:], from.mask) // the others are marked in use, but zero
			if got, err := Convert(state, from.cpu(), to.cpu()); err != nil || !bytes.Equal(got, to.area(shared)) {
				t.Errorf("%s to %s: wrong registers (error: %v)", fromName, toName, err)
			}
			if _, err := Convert(from.area(from.mask), from.cpu(), to.cpu()); (err == nil) != (shared == from.mask) {
				t.Errorf("%s to %s with all registers in use: error = %v", fromName, toName, err)
			}
		}
	}
}

// Real processors are described by mask and size alone, as in older images.
func TestLayoutIsOmittedIfImplied(t *testing.T) {
	for name, r := range recordings {
		if got := r.cpu().XStateLayout; (got != nil) != (name == "unusual") {
			t.Errorf("%s: layout = %v", name, got)
		}
	}
}

func TestOlderImageWithUnusualLayout(t *testing.T) {
	r := recordings["unusual"]
	old := image.CPU{XStateMask: r.mask, XStateBytes: r.size}
	if got, err := Convert(r.area(r.mask), old, r.cpu()); err != nil || !bytes.Equal(got, r.area(r.mask)) {
		t.Errorf("on the same processor: wrong registers (error: %v)", err)
	}
	if _, err := Convert(r.area(r.mask), old, recordings["AMD AVX2"].cpu()); err == nil {
		t.Error("an unknown layout was converted")
	}
}

func TestSignalFramesPortable(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"EPYC 9334", "EPYC 9334"}:     true,
		{"AMD AVX2", "EPYC 9334"}:      true,
		{"Intel AVX-512", "Intel AMX"}: true,
		{"AMD AVX2", "Intel AMX"}:      false,
		{"Intel AVX-512", "EPYC 9334"}: false,
	} {
		if got := SignalFramesPortable(recordings[pair[0]].cpu(), recordings[pair[1]].cpu()); got != want {
			t.Errorf("%q: got %t", pair, got)
		}
	}
}

func TestMissing(t *testing.T) {
	load := func(name string) image.CPU {
		text, err := os.ReadFile("testdata/" + name + ".flags")
		if err != nil {
			t.Fatal(err)
		}
		return image.CPU{Flags: strings.Fields(string(text))}
	}
	xeon, epyc := load("xeon-gold-6430"), load("epyc-guest")
	for _, tt := range []struct {
		from, to image.CPU
		want     string
	}{
		{xeon, epyc, "amx_bf16 amx_int8 amx_tile avx512_bf16 avx512_bitalg avx512_fp16 avx512_vbmi2 avx512_vnni avx512_vpopcntdq " +
			"avx512bw avx512cd avx512dq avx512f avx512ifma avx512vbmi avx512vl avx_vnni clwb gfni movdir64b movdiri ospke rdpid " +
			"serialize tsxldtrk vaes vpclmulqdq waitpkg"},
		{epyc, xeon, "clzero misalignsse mmxext sse4a"},
		{recordings["Xeon Gold 6148"].cpu(), recordings["EPYC 9334"].cpu(), ""},
		{recordings["Intel AMX"].cpu(), recordings["AMD AVX2"].cpu(), "amx_tile avx512f"},
	} {
		if diff := cmp.Diff(tt.want, strings.Join(Missing(tt.from, tt.to), " ")); diff != "" {
			t.Error(diff)
		}
	}
}

func FuzzConvert(f *testing.F) {
	to := recordings["EPYC 9334"].cpu()
	f.Add(recordings["unusual"].area(7), uint32(576), uint32(256))
	f.Add(recordings["unusual"].area(7), ^uint32(0), uint32(2))
	f.Fuzz(func(t *testing.T, state []byte, offset, size uint32) {
		InSignalHandler(state, uint64(offset), uint64(size)) // must not panic
		from := image.CPU{XStateMask: 7, XStateBytes: len(state), XStateLayout: layout{2: at(offset, size)}}
		got, err := Convert(state, from, to)
		if err == nil && (len(got) != to.XStateBytes || binary.LittleEndian.Uint64(got[512:])&^to.XStateMask != 0) {
			t.Errorf("the kernel would reject %x", got)
		}
	})
}
