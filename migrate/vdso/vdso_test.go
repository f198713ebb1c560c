package vdso

import (
	"bytes"
	"compress/zlib"
	"debug/elf"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
)

// own is this kernel's, as it is mapped into the test.
func own(t testing.TB) []byte {
	t.Helper()
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(strings.TrimSpace(line), "[vdso]") {
			continue
		}
		var start, end int64
		if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err != nil {
			t.Fatal(err)
		}
		code := make([]byte, end-start)
		if _, err := memory.ReadAt(code, start); err != nil {
			t.Fatal(err)
		}
		return code
	}
	t.Fatal("this process has no vDSO")
	return nil
}

// without is a vDSO in which a function has another name.
func without(code []byte, name string) []byte {
	return bytes.ReplaceAll(code, []byte("__vdso_"+name+"\x00"), []byte("__vdso_"+strings.Repeat("x", len(name))+"\x00"))
}

func TestRedirect(t *testing.T) {
	const at = 0x7fff12340000
	code := own(t)
	all, err := functions(code)
	if err != nil || all["clock_gettime"].Size == 0 {
		t.Fatalf("functions %v, %v", all, err)
	}
	redirected, err := Redirect(code, without(code, "clock_getres"), at)
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range all {
		got := redirected[f.Value:]
		switch name {
		case "clock_getres", "getrandom":
			number := map[string]uint32{"clock_getres": 229, "getrandom": 318}[name]
			if want := append(binary.LittleEndian.AppendUint32([]byte{0xb8}, number), 0x0f, 0x05, 0xc3); !bytes.HasPrefix(got, want) {
				t.Errorf("%s is % x, not the system call % x", name, got[:len(want)], want)
			}
		default:
			if to := binary.LittleEndian.Uint64(got[6:]); !bytes.HasPrefix(got, []byte{0xff, 0x25, 0, 0, 0, 0}) || to != at+f.Value {
				t.Errorf("%s is % x", name, got[:14])
			}
		}
	}
	// From there it may lead elsewhere, and what no kernel has any more fails.
	again, err := Redirect(without(redirected, "getcpu"), code, at+1<<20)
	if err != nil {
		t.Fatal(err)
	}
	if to := binary.LittleEndian.Uint64(again[all["time"].Value+6:]); to != at+1<<20+all["time"].Value {
		t.Errorf("led on, time is at %#x", to)
	}
	if at := all["clock_getres"].Value; !bytes.Equal(again[at:][:14], redirected[at:][:14]) {
		t.Errorf("what was a system call is % x: somebody may be in the middle of it", again[at:][:14])
	}
	if got, want := again[all["getcpu"].Value:], []byte{0xb8, 0xda, 0xff, 0xff, 0xff, 0xc3}; !bytes.HasPrefix(got, want) {
		t.Errorf("a function that nobody knows is % x", got[:len(want)])
	}
}

// A section that says that it is compressed is not inflated.
func TestCompressed(t *testing.T) {
	const inflated = 16 << 20
	code := own(t)
	var header elf.Header64
	if _, err := binary.Decode(code, littleEndian, &header); err != nil {
		t.Fatal(err)
	}
	bomb := bytes.NewBuffer(bytes.Clone(code))
	err := binary.Write(bomb, littleEndian, elf.Chdr64{Type: uint32(elf.COMPRESS_ZLIB), Size: inflated})
	w := zlib.NewWriter(bomb)
	_, _ = w.Write(make([]byte, inflated)) // Close tells
	if err != nil || w.Close() != nil {
		t.Fatal(err)
	}
	names := elf.Section64{Type: uint32(elf.SHT_STRTAB), Flags: uint64(elf.SHF_COMPRESSED), Off: uint64(len(code)), Size: uint64(bomb.Len() - len(code))}
	if _, err := binary.Encode(bomb.Bytes()[header.Shoff+uint64(header.Shstrndx*header.Shentsize):], littleEndian, names); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err = Redirect(bomb.Bytes(), code, 1<<40)
	if runtime.ReadMemStats(&after); after.TotalAlloc-before.TotalAlloc > inflated/4 {
		t.Errorf("%d bytes take %d, %v", bomb.Len(), after.TotalAlloc-before.TotalAlloc, err)
	}
}

// FuzzRedirect reads what another host says that its vDSO is.
func FuzzRedirect(f *testing.F) {
	code := own(f)
	f.Add(code)
	f.Add([]byte("\x7fELF"))
	f.Fuzz(func(t *testing.T, old []byte) {
		if redirected, err := Redirect(old, code, 1<<40); err == nil && len(redirected) != len(old) {
			t.Errorf("%d bytes become %d", len(old), len(redirected))
		}
	})
}
