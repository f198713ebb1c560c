package tuntap

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestHasOffloads(t *testing.T) {
	testenv.Root(t)
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		testenv.Unsupported(t, err)
	}
	for flags, want := range map[uint32]bool{unix.TUN_F_CSUM | unix.TUN_F_TSO4: true, unix.TUN_F_CSUM | 1<<30: false} {
		if has, err := HasOffloads(flags); has != want || err != nil {
			t.Errorf("HasOffloads(%#x) = %t, %v", flags, has, err)
		}
	}
}
