package kind

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// Verification accepts the true facts of an eventfd, and names each one that is wrong.
func TestVerifyFile(t *testing.T) {
	fd, err := unix.Eventfd(26, unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	for field, falsify := range map[string]func(*OpenFile){
		"":         func(*OpenFile) {},
		"Count":    func(o *OpenFile) { o.Facts.Count++ },
		"Flags":    func(o *OpenFile) { o.Info.Flags &^= unix.O_CLOEXEC },
		"Position": func(o *OpenFile) { o.Info.Position++ },
		"Link":     func(o *OpenFile) { o.Link = "pipe:[1]" },
	} {
		o := &OpenFile{PID: os.Getpid(), FD: fd, Facts: &kstate.File{IsEvent: true, Count: 26, Plain: true}}
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		falsify(o)
		err := (&ProcessDump{TreeDump: &TreeDump{}}).verifyFile(o)
		if field == "" && err != nil || field != "" && (!errors.Is(err, ErrInexact) || !strings.Contains(err.Error(), field)) {
			t.Errorf("with a wrong %q: %v", field, err)
		}
	}
}
