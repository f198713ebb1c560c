package file

import (
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// ReadsDirectly reports whether running processes may have files open that are read past the page cache (open(2), O_DIRECT): a device
// writes to their memory then, as it was told to some time before, and no page table shows it. Who ends meanwhile has none.
func ReadsDirectly(pids []int) bool {
	for _, pid := range pids {
		p := procfs.Process{PID: pid}
		links, err := p.FDLinks()
		if err != nil && !kind.IsGone(err) {
			return true
		}
		for _, l := range links {
			if !strings.HasPrefix(l.Target, "/") { // of a pipe the flag means packets
				continue
			}
			if info, err := p.FDInfo(l.FD); err == nil && info.Flags&unix.O_DIRECT != 0 {
				return true
			}
		}
	}
	return false
}
