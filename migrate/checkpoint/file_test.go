package checkpoint_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

var about = checkpoint.About{Program: "v1.2.3", Taken: time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC), Host: "host-a", PID: 4711, Command: "python3 count.py"}

// written is a file, whose page stream is written in pieces of some sizes.
func written(t testing.TB, inventory string, pieces ...int) (file, pages []byte) {
	t.Helper()
	var out bytes.Buffer
	w, err := checkpoint.NewWriter(&out, about, []byte(inventory), nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, n := range pieces {
		piece := bytes.Repeat([]byte{byte('a' + i)}, n)
		pages = append(pages, piece...)
		if n, err := w.Write(piece); err != nil || n != len(piece) {
			t.Fatal(n, err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes(), pages
}

func TestRoundTrip(t *testing.T) {
	for _, pieces := range [][]int{nil, {1}, {10, 20, 30}, {3<<20 + 7, 1}} {
		file, pages := written(t, "inventory", pieces...)
		for name, r := range map[string]io.Reader{"at once": bytes.NewReader(file), "in halves": iotest.HalfReader(bytes.NewReader(file))} {
			f, err := checkpoint.NewReader(r)
			if err != nil {
				t.Fatal(name, err)
			}
			if diff := cmp.Diff(about, f.About); diff != "" || string(f.Inventory) != "inventory" {
				t.Errorf("%s: %s, inventory %q", name, diff, f.Inventory)
			}
			got, err := io.ReadAll(f)
			if err != nil || !bytes.Equal(got, pages) {
				t.Errorf("%s: %d bytes of pages, %v; %d were written", name, len(got), err, len(pages))
			}
		}
		if got, err := checkpoint.Verify(bytes.NewReader(file)); err != nil || got != about {
			t.Errorf("%v: %v, %v", pieces, got, err)
		}
	}
}

// Wherever a file was cut off, or a bit of it has changed, it is refused.
func TestDamaged(t *testing.T) {
	file, _ := written(t, "inventory", 100, 30)
	for n := range file {
		_, err := checkpoint.Verify(bytes.NewReader(file[:n]))
		if want := map[bool]error{true: checkpoint.ErrForeign, false: checkpoint.ErrDamaged}[n < 8]; !errors.Is(err, want) {
			t.Errorf("cut off after %d of %d bytes: %v", n, len(file), err)
		}
		for bit := range 8 {
			other := bytes.Clone(file)
			other[n] ^= 1 << bit
			if _, err := checkpoint.Verify(bytes.NewReader(other)); !errors.Is(err, checkpoint.ErrDamaged) && !errors.Is(err, checkpoint.ErrForeign) {
				t.Errorf("bit %d of byte %d: %v", bit, n, err)
			}
		}
	}
	if _, err := checkpoint.Verify(bytes.NewReader(append(bytes.Clone(file), 0))); !errors.Is(err, checkpoint.ErrDamaged) {
		t.Errorf("with a byte more: %v", err)
	}
	// Sections that are right by themselves, of two files.
	other, _ := written(t, "inventory", 100, 31)
	mixed := append(bytes.Clone(file[:len(file)-100]), other[len(other)-100:]...)
	if _, err := checkpoint.Verify(bytes.NewReader(mixed)); !errors.Is(err, checkpoint.ErrDamaged) {
		t.Errorf("mixed: %v", err)
	}
}

// A file whose sections have changed places is told by the digest of all.
func TestOrder(t *testing.T) {
	file, _ := written(t, "inventory", 100, 100)
	const section, end = 16 + 100, 16 + 32
	first := len(file) - end - 2*section
	swapped := bytes.Clone(file)
	copy(swapped[first:], file[first+section:first+2*section])
	copy(swapped[first+section:], file[first:first+section])
	if _, err := checkpoint.Verify(bytes.NewReader(swapped)); !errors.Is(err, checkpoint.ErrDamaged) || !strings.Contains(err.Error(), "digest") {
		t.Errorf("swapped: %v", err)
	}
}

// What an error of reading was is not hidden behind the file's state.
func TestUnreadable(t *testing.T) {
	file, _ := written(t, "inventory", 100)
	broken := errors.New("input/output error")
	for _, n := range []int{0, 10, 50, len(file) - 10, len(file)} {
		if _, err := checkpoint.Verify(io.MultiReader(bytes.NewReader(file[:n]), iotest.ErrReader(broken))); !errors.Is(err, broken) {
			t.Errorf("after %d bytes: %v", n, err)
		}
	}
}

// A program says which one has written what it cannot read, whatever follows.
func TestOtherVersion(t *testing.T) {
	file, _ := written(t, "inventory", 100)
	for _, c := range []struct {
		version, flags uint16
		rest           int
		want           string
	}{
		{2, 0, len(file), "the checkpoint has format version 2, written by migrate-agent v1.2.3, but this program reads version 1: restore it with the release that wrote it"},
		{1, 4, len(file), "the checkpoint has format version 1 with flags 0x4, written by migrate-agent v1.2.3, but this program reads version 1: restore it with the release that wrote it"},
		{9, 0, 20, "the checkpoint has format version 9, but this program reads version 1: restore it with the release that wrote it"},
	} {
		other := bytes.Clone(file)
		binary.LittleEndian.PutUint16(other[8:], c.version)
		binary.LittleEndian.PutUint16(other[10:], c.flags)
		binary.LittleEndian.PutUint32(other[12:], crc32.Checksum(other[:12], crc32.MakeTable(crc32.Castagnoli)))
		_, err := checkpoint.Verify(bytes.NewReader(other[:c.rest]))
		if _, ok := errors.AsType[*checkpoint.VersionError](err); !ok || !errors.Is(err, errors.ErrUnsupported) || err.Error() != c.want {
			t.Errorf("version %d, flags %d: %v", c.version, c.flags, err)
		}
	}
}
