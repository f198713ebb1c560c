package stdio

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What the master is told of the slave (TIOCPKT) is told once: a move waits until the program has read it.
func TestTerminalThatTells(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	reader, err := kstate.NewTerminalReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	master, number, err := newTerminal(0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(master)
	slave, err := openSlave(master, unix.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(slave)
	dump := func() error {
		d := &kind.ProcessDump{TreeDump: &kind.TreeDump{Findings: &kind.Findings{}, Readers: kind.Readers{Terminals: reader}}}
		return dumpTerminal(d, &kind.OpenFile{PID: os.Getpid(), FD: master}, master, &image.Terminal{Number: number})
	}
	if err := unix.IoctlSetPointerInt(master, unix.TIOCPKT, 1); err != nil {
		t.Fatal(err)
	}
	if err := dump(); err != nil {
		t.Fatal("before anything has happened:", err)
	}
	settings, err := unix.IoctlGetTermios(slave, unix.TCGETS2)
	if err != nil {
		t.Fatal(err)
	}
	settings.Iflag ^= unix.IXON
	if err := unix.IoctlSetTermios(slave, unix.TCSETS2, settings); err != nil {
		t.Fatal(err)
	}
	if err := dump(); !errors.Is(err, kind.ErrTryAgain) {
		t.Errorf("when it is to be told of a setting: %v", err)
	}
	told := make([]byte, 100)
	if n, err := unix.Read(master, told); n != 1 || err != nil || told[0] != unix.TIOCPKT_NOSTOP {
		t.Errorf("it is told %x, %v", told[:max(n, 0)], err)
	}
	if err := dump(); err != nil {
		t.Error("when it has been told:", err)
	}
}
