package anon

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

func FuzzParseWatch(f *testing.F) {
	f.Add("        5 events:       19 data:                5  pos:0 ino:2 sdev:f")
	f.Add("12 events: 40000001 data: ffffffffffffffff")
	f.Add("")
	f.Fuzz(func(t *testing.T, value string) {
		w, _, err := parseWatch(value)
		if err != nil {
			return
		}
		if w.FD < 0 {
			t.Errorf("%q: descriptor %d", value, w.FD)
		}
		again, _, err := parseWatch(fmt.Sprintf("%d events: %x data: %x", w.FD, w.Events, w.Data))
		if err != nil || again != w {
			t.Errorf("%q: %+v, and written again %+v, %v", value, w, again, err)
		}
	})
}

func FuzzParseInotifyWatch(f *testing.F) {
	f.Add("wd:3 ino:9e7e sdev:800013 mask:800afce ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:7e9e0000640d1b6d")
	f.Add("wd:1 ino:2 sdev:2b mask:2 ignored_mask:0 fhandle-bytes:0 fhandle-type:0 f_handle:")
	f.Fuzz(func(t *testing.T, value string) {
		w, file, err := parseInotifyWatch(value)
		if err != nil {
			return
		}
		if w.Number < 0 || w.Mask&^watchMask != 0 {
			t.Errorf("%q: %+v", value, w)
		}
		again, same, err := parseInotifyWatch(fmt.Sprintf("wd:%x ino:%x sdev:%x mask:%x fhandle-type:%x f_handle:%x", w.Number, file.inode,
			uint64(unix.Major(file.device))<<20|uint64(unix.Minor(file.device)), w.Mask, uint32(file.handle.Type()), file.handle.Bytes()))
		if err != nil || again != w || same.device != file.device || same.inode != file.inode ||
			same.handle.Type() != file.handle.Type() || !bytes.Equal(same.handle.Bytes(), file.handle.Bytes()) {
			t.Errorf("%q: %+v of %+v, and written again %+v of %+v, %v", value, w, file, again, same, err)
		}
	})
}

func FuzzMountPoints(f *testing.F) {
	const some = "36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw,errors=continue\n37 35 0:21 / /run rw - tmpfs tmpfs rw\n"
	f.Add(some, uint32(98), uint32(0))
	f.Add(some, uint32(0), uint32(21))
	f.Fuzz(func(t *testing.T, mountinfo string, major, minor uint32) {
		line := fmt.Sprintf("1 2 %d:%d / /here rw - x y z\n", major&0xfff, minor&0xfffff)
		device := unix.Mkdev(major&0xfff, minor&0xfffff)
		table, err := procfs.ParseMounts([]byte(line + mountinfo))
		if err != nil {
			return
		}
		before := mountPoints(table[1:], device)
		if after := mountPoints(table, device); !slices.Equal(after, append([]string{"/here"}, before...)) {
			t.Errorf("%q: %q, and with one more %q", mountinfo, before, after)
		}
	})
}

func FuzzParseTimerFD(f *testing.F) {
	f.Add([]byte("pos:\t0\nflags:\t02\nmnt_id:\t15\nino:\t31\nclockid: 1\nticks: 3\nsettime flags: 01\nit_value: (0, 49406829)\nit_interval: (1, 0)\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		info, err := procfs.ParseFDInfo(data)
		if err != nil {
			return
		}
		timer, err := parseTimerFD(&info)
		if err != nil {
			return
		}
		info, err = procfs.ParseFDInfo(fmt.Appendf(nil, "pos:\t0\nflags:\t02\nclockid: %d\nticks: %d\nsettime flags: %o\n", timer.Clock, timer.Ticks, timer.Flags))
		if err != nil {
			t.Fatal(err)
		}
		if again, err := parseTimerFD(&info); err != nil || *again != *timer {
			t.Errorf("%q: %+v, and written again %+v, %v", data, timer, again, err)
		}
	})
}
