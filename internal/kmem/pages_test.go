package kmem

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// The content of any page is found by its struct page.
func TestPages(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	types, err := Types()
	if err != nil {
		t.Fatal(err)
	}
	m, err := NewMemory(types)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	pages, err := NewPages(types, m)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		own, err := unix.Mmap(-1, 0, pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
		if err != nil {
			t.Fatal(err)
		}
		copy(own, bytes.Repeat([]byte{byte(i + 1), 3, 7}, 1000))
		_, page, err := spliced(types, m, own)
		got := make([]byte, pageBytes)
		if err = errors.Join(err, m.Read(pages.Address(page), got)); err != nil || !bytes.Equal(got, own) {
			t.Errorf("page %d is %v..., %v", i, got[:6], err)
		}
		defer func() { _ = unix.Munmap(own) }()
	}
}
