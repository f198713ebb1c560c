package mirror

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/writetrack"
)

// A store through an older mapping stands in for an io_uring write: the tracker sees neither.
func TestUntracedWrites(t *testing.T) {
	p := newPair(t, "", "writes names")
	must(t, p.sender.config.Writes.Close())
	const size = 64 << 10
	hot, err := os.Create(p.source + "/hot")
	must(t, err, hot.Truncate(size), os.WriteFile(p.source+"/cold", make([]byte, 100*size), 0o600))
	defer hot.Close()
	mapped, err := unix.Mmap(int(hot.Fd()), 0, size, unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	defer func() { must(t, unix.Munmap(mapped)) }()
	p.sender.config.Writes, err = writetrack.Start()
	must(t, err)

	p.sender.Untraced()
	p.round(false)
	for _, n := range p.sender.nodes {
		n.ctime = 1 // as if both were old
	}
	p.sender.began = time.Now().Add(time.Hour)
	mapped[size/2] = 1
	_, err = hot.WriteAt([]byte("traced"), 0) // which alone would explain the new modification time
	must(t, err)
	before := bytesRead(t)
	p.round(true)
	if read := bytesRead(t) - before; read > 10*size {
		t.Errorf("the last round read %d bytes, although only %d can have changed", read, size)
	}
	p.mustBeEqual()
}
