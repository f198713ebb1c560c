package anon

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A process that does not end in the way it is to is not waited for without an end, and nothing is left of it.
func TestOpenDead(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	openDead := func(ctx context.Context, signal unix.Signal) (int, error) {
		r := kind.NewTreeRestore(&image.Image{Files: []image.File{{Kind: image.FileProcess, Status: int(signal)}}})
		r.Processes = []*kind.ProcessRestore{{Ctx: ctx}}
		defer r.Close()
		return openReaped(r, &r.Image.Files[0])
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if fd, err := openDead(ctx, unix.SIGSTOP); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("descriptor %d, %v", fd, err)
	}
	if pid, err := unix.Wait4(-1, nil, unix.WALL|unix.WNOHANG, nil); !errors.Is(err, unix.ECHILD) {
		t.Errorf("process %d is left, %v", pid, err)
	}
	fd, err := openDead(t.Context(), unix.SIGTERM)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.PidfdSendSignal(fd, 0, nil, 0); !errors.Is(err, unix.ESRCH) {
		t.Errorf("the process that has ended: %v", err)
	}
}
