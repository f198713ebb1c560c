package task

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestGained(t *testing.T) {
	ids := [4]uint32{1000, 1000, 1000, 1000}
	was := image.Thread{Filters: []image.Filter{{}}, Credentials: image.Credentials{UIDs: ids, GIDs: ids, Groups: []uint32{7, 5}, Bounding: 3, NoNewPrivs: true}}
	for want, change := range map[string]func(*procfs.Status){
		"":                  func(s *procfs.Status) { s.CapBnd = 1 },
		"UIDs [0 ":          func(s *procfs.Status) { s.UIDs[0] = 0 },
		"1000 0] and":       func(s *procfs.Status) { s.GIDs[3] = 0 },
		"groups [0 5 7]":    func(s *procfs.Status) { s.Groups = []uint32{0, 5, 7} },
		"CAP_SYS_ADMIN":     func(s *procfs.Status) { s.CapPrm = 1 << unix.CAP_SYS_ADMIN },
		"CAP_MKNOD":         func(s *procfs.Status) { s.CapBnd |= 1 << unix.CAP_MKNOD },
		"no_new_privs":      func(s *procfs.Status) { s.NoNewPrivs = false },
		"no seccomp filter": func(s *procfs.Status) { s.Seccomp = 0 },
	} {
		now := procfs.Status{UIDs: ids, GIDs: ids, Groups: []uint32{5, 7}, CapBnd: 3, NoNewPrivs: true, Seccomp: unix.SECCOMP_MODE_FILTER}
		change(&now)
		if got := gained(&was, &now); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%q instead of %q", got, want)
		}
	}
}
