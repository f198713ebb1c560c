package file

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A file must not be described with the file system of the pipe that has taken its descriptor.
func TestIdentityOfReusedDescriptor(t *testing.T) {
	f, err1 := os.Create(filepath.Join(t.TempDir(), "log"))
	r, w, err2 := os.Pipe()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	defer r.Close()
	defer w.Close()
	var st unix.Stat_t
	d, link := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil), kind.DescriptorPath(int(f.Fd()))
	if err := unix.Stat(link, &st); err != nil {
		t.Fatal(err)
	}
	if id, err := Identity(d, link, f.Name(), &st, true, false); err != nil || id.Inode != st.Ino {
		t.Fatalf("before: %+v, %v", id, err)
	}
	if err := unix.Dup3(int(w.Fd()), int(f.Fd()), unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	if id, err := Identity(d, link, f.Name(), &st, true, false); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("afterwards: %+v, %v", id, err)
	}
}
