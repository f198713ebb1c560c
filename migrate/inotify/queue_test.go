package inotify

import (
	"encoding/binary"
	"testing"

	"golang.org/x/sys/unix"
)

// What is read first says that events were lost, and what comes later is told as ever.
func TestOverflow(t *testing.T) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := Overflow(fd); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	number, err := unix.InotifyAddWatch(fd, dir, unix.IN_ATTRIB)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	type event struct {
		watch int32
		mask  uint32
	}
	var got []event
	buf := make([]byte, 1000)
	n, err := unix.Read(fd, buf)
	if err != nil {
		t.Fatal(err)
	}
	for at := 0; at < n; at += unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(buf[at+12:])) {
		got = append(got, event{int32(binary.NativeEndian.Uint32(buf[at:])), binary.NativeEndian.Uint32(buf[at+4:])})
	}
	want := []event{{-1, unix.IN_Q_OVERFLOW}, {int32(number), unix.IN_ATTRIB | unix.IN_ISDIR}}
	if len(got) != 2 || got[0] != want[0] || got[1] != want[1] {
		t.Errorf("events %x, want %x", got, want)
	}
}
