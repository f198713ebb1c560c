package parasite_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/parasite"
)

// The calls come from another thread than the tracer's. Package vm also runs this with proc_mem.force_override=ptrace.
func TestProtectedMemory(t *testing.T) {
	testenv.Root(t)
	tracer := parasite.NewTracer()
	defer tracer.Close()
	p, err := tracer.Launch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	page, err := p.First().Syscall(t.Context(), unix.SYS_MMAP, 0, 4096, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS, ^uintptr(0), 0)
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4)
	if err := errors.Join(p.WriteMemory(page, []byte("text")), p.ReadMemory(page, got)); err != nil || string(got) != "text" {
		t.Errorf("read %q: %v", got, err)
	}
	if err := p.ReadMemory(0, got); !errors.Is(err, unix.EIO) {
		t.Errorf("reading unmapped memory: %v", err)
	}
}
