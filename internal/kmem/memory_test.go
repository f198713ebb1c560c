package kmem

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"
)

// Sockets are found in the kernel's memory by their descriptors, and what is not there harms nobody.
func TestMemory(t *testing.T) {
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
	var sock *btf.Struct
	if err := types.TypeByName("sock", &sock); err != nil {
		t.Fatal(err)
	}
	family, _ := Find(sock, "__sk_common.skc_family")
	for _, want := range []int{unix.AF_INET, unix.AF_INET6, unix.AF_UNIX} {
		fd, err := unix.Socket(want, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(fd)
		at, err := m.Socket(fd)
		b := make([]byte, sock.Size)
		if err = errors.Join(err, m.Read(at, b)); err != nil || family.Number(b) != uint64(want) {
			t.Errorf("a socket of family %d has %d, %v", want, family.Number(b), err)
		}
	}
	for _, at := range []uint64{0, 1 << 20, 1 << 63} {
		b := make([]byte, 2*pieceBytes)
		if err := m.Read(at, b); !errors.Is(err, unix.EFAULT) || !bytes.Equal(b, make([]byte, len(b))) {
			t.Errorf("reading at %#x: %v", at, err)
		}
	}
}
