package postcopy

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// A keeper that dies before it reads a request has lost no message, so the agent can continue alone.
func TestKeeperDiesWithUnreadRequest(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	k := &keeper{socket: os.NewFile(uintptr(ends[1]), KeeperName)}
	defer k.socket.Close()
	go func() {
		_, _, _ = unix.Recvfrom(ends[0], make([]byte, 1), unix.MSG_PEEK)
		unix.Close(ends[0])
	}()
	if _, err := k.call(opRead, 0); !errors.Is(err, errNoKeeper) {
		t.Errorf("got %v, want %v", err, errNoKeeper)
	}
}
