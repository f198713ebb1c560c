package kstate

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestLandlockDomains(t *testing.T) {
	testenv.Root(t)
	reader, err := NewThreadReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if !reader.ReadsLandlock() {
		t.Fatal("the reader cannot find Landlock domains")
	}
	err = osthread.Do(func() error {
		entered := enterDomain()
		if entered != nil && !errors.Is(entered, unix.ENOSYS) && !errors.Is(entered, unix.EOPNOTSUPP) {
			return entered
		}
		threads, err := reader.Threads(procfs.Process{PID: os.Getpid()})
		if got := threads[unix.Gettid()].Landlock; got != (entered == nil) {
			t.Errorf("Landlock is %v for a thread that entered a domain with error %v", got, entered)
		}
		if first, ok := threads[os.Getpid()]; !ok || first.Landlock {
			t.Errorf("the first thread is %+v, want one outside any domain", first)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
