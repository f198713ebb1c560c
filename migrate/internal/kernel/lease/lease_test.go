package lease

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func openFile(t testing.TB, path string, flags int) int {
	t.Helper()
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

func TestDetection(t *testing.T) {
	for name, detect := range map[string]func(fd int) (bool, error){
		"BPF": heldInKernel,
		"procfs": func(fd int) (bool, error) {
			pid, found, err := listedHolder(fd)
			return found && pid == os.Getpid(), err
		},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := loadReader(); err != nil && name == "BPF" {
				testenv.Missing(t, err)
			}
			path := filepath.Join(t.TempDir(), "file")
			holder, fd := uintptr(openFile(t, path, unix.O_CREAT)), openFile(t, path, unix.O_PATH)
			for _, kind := range []int{unix.F_RDLCK, unix.F_WRLCK, unix.F_UNLCK} {
				if _, err := unix.FcntlInt(holder, unix.F_SETLEASE, kind); err != nil {
					t.Fatal(err)
				}
				if held, err := detect(fd); err != nil || held != (kind == unix.F_WRLCK) {
					t.Errorf("lease type %d: held = %t, %v", kind, held, err)
				}
				if now, err := unix.FcntlInt(holder, unix.F_GETLEASE, 0); err != nil || now != kind {
					t.Errorf("lease type %d became %d, %v", kind, now, err)
				}
			}
		})
	}
}

func BenchmarkCheck(b *testing.B) {
	fd := openFile(b, filepath.Join(b.TempDir(), "file"), unix.O_CREAT)
	Prepare()
	for b.Loop() {
		if err := Check(fd); err != nil {
			b.Fatal(err)
		}
	}
}
