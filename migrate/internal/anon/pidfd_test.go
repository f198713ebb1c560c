package anon

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A process that does not end in the way it is to is not waited for without an end, and nothing is left of it.
func TestOpenDead(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if fd, err := openDead(ctx, 0, 0, int(unix.SIGSTOP)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("descriptor %d, %v", fd, err)
	}
	if pid, err := unix.Wait4(-1, nil, unix.WALL|unix.WNOHANG, nil); !errors.Is(err, unix.ECHILD) {
		t.Errorf("process %d is left, %v", pid, err)
	}
	fd, err := openDead(t.Context(), 0, 0, int(unix.SIGTERM))
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.PidfdSendSignal(fd, 0, nil, 0); !errors.Is(err, unix.ESRCH) {
		t.Errorf("the process that has ended: %v", err)
	}
}
