package kind

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func FuzzParseOffsets(f *testing.F) {
	f.Add("monotonic           0         0\nboottime            0         0\n")
	f.Add("monotonic       -3600 500000000\nboottime        86400         1\n")
	f.Add("monotonic 9223372036854775807 0\n")
	f.Fuzz(func(t *testing.T, text string) {
		o, err := parseOffsets(text)
		if err != nil {
			return
		}
		line := func(name string, offset int64) string {
			seconds, rest := offset/1e9, offset%1e9
			if rest < 0 {
				seconds, rest = seconds-1, rest+1e9
			}
			return fmt.Sprintf("%s %d %d\n", name, seconds, rest)
		}
		again, err := parseOffsets(line("monotonic", o.monotonic) + line("boottime", o.boottime))
		if err != nil || again != o {
			t.Errorf("%q: %+v, and written again %+v, %v", strings.TrimSpace(text), o, again, err)
		}
	})
}

func FuzzParseControl(f *testing.F) {
	credentials := unix.UnixCredentials(&unix.Ucred{Pid: 7, Uid: 1000, Gid: 100})
	rights := unix.UnixRights(3, 4)
	f.Add(credentials)
	f.Add(rights)
	f.Add(slices.Concat(credentials, rights))
	pidfd := slices.Clone(unix.UnixRights(5))
	binary.NativeEndian.PutUint32(pidfd[12:], scmPIDFD)
	f.Add(pidfd)
	f.Fuzz(func(t *testing.T, control []byte) {
		m, passed, others, err := parseControl(control)
		if 4*(len(passed)+len(others)) > len(control) {
			t.Errorf("%x: %d and %d descriptors", control, len(passed), len(others))
		}
		// None of what has come is forgotten, whatever comes behind it.
		more, morePassed, moreOthers, moreErr := parseControl(slices.Concat(rights, control))
		if err == nil && (moreErr != nil || more.PID != m.PID || !slices.Equal(morePassed, append([]int{3, 4}, passed...)) || !slices.Equal(moreOthers, others)) {
			t.Errorf("%x: %d and %d, and with two more %d and %d, %v", control, passed, others, morePassed, moreOthers, moreErr)
		}
		if err != nil {
			return
		}
		again, _, _, err := parseControl(unix.UnixCredentials(&unix.Ucred{Pid: int32(m.PID), Uid: m.UID, Gid: m.GID}))
		if err != nil || again.PID != m.PID || again.UID != m.UID || again.GID != m.GID {
			t.Errorf("%x: %+v, and written again %+v, %v", control, m, again, err)
		}
	})
}

func FuzzParseProcessors(f *testing.F) {
	f.Add("0-3,8\n")
	f.Add("0")
	f.Add("0-99999999999,3-1")
	f.Fuzz(func(t *testing.T, text string) {
		all := ParseProcessors(text)
		for i, cpu := range all {
			if cpu < 0 || cpu >= maxProcessors || i > 0 && cpu <= all[i-1] {
				t.Fatalf("%q: %d", text, all)
			}
		}
	})
}
