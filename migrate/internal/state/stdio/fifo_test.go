package stdio

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What was in a named pipe arrives although somebody there has written first, who waited for a
// reader; but not twice if it is the very pipe of the source.
func TestNamedPipeArrives(t *testing.T) {
	boot, err := kind.BootID()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ name, boot, want string }{
		{"another", "there", "firstcontent"},
		{"the same", boot, "first"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "pipe")
			if err := unix.Mkfifo(path, 0o600); err != nil {
				t.Fatal(err)
			}
			fd, err := unix.Open(path, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)
			if _, err := unix.Write(fd, []byte("first")); err != nil {
				t.Fatal(err)
			}
			var st unix.Stat_t
			if err := unix.Fstat(fd, &st); err != nil {
				t.Fatal(err)
			}
			r := &kind.TreeRestore{Image: &image.Image{Host: image.Host{BootID: tt.boot}}, Seen: kind.NewSeen(nil)}
			f := &image.File{Kind: image.FilePipe, Path: path, Identity: &image.Identity{Device: st.Dev, Inode: st.Ino}}
			seen, err := r.Seen.Look(f)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(seen)
			ends, err := fifo(r, f, &image.Pipe{Bytes: 4096, Content: [][]byte{[]byte("content")}})
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(ends[0])
			defer unix.Close(ends[1])
			got := make([]byte, 100)
			if n, err := unix.Read(fd, got); err != nil || string(got[:n]) != tt.want {
				t.Errorf("it has %q, %v, instead of %q", got[:n], err, tt.want)
			}
		})
	}
}
