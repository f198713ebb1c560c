package cgroup

import (
	"slices"
	"strings"
	"testing"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// What is found is a mount point of cgroup2 that is in the list.
func FuzzMounts(f *testing.F) {
	f.Add("1 0 0:1 / /proc rw - proc proc rw\n2 0 0:2 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n")
	f.Add("1 0 0:1 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n2 0 0:2 / /a\\040b\\134c rw - cgroup2 none rw")
	f.Add("cgroup2 /cgroup2")
	f.Add("\n \n")
	f.Fuzz(func(t *testing.T, mounts string) {
		path, err := cgroup2In(strings.NewReader(mounts))
		all, _ := mountinfo.GetMountsFromReader(strings.NewReader(mounts), nil) // a malformed table has no mounts
		listed := slices.ContainsFunc(all, func(m *mountinfo.Info) bool { return m.FSType == "cgroup2" && m.Mountpoint == path })
		if path != "" && (err != nil || !listed) {
			t.Errorf("%q, %v in %q", path, err, mounts)
		}
	})
}

// escape does what the kernel does to a mount point (show_vfsmnt in
// fs/proc_namespace.c).
var escape = strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`)

// Wherever cgroup2 is mounted, it is found there, unless the path is longer than
// paths are.
func FuzzMountPoint(f *testing.F) {
	f.Add("/sys/fs/cgroup")
	f.Add("/a b\tc\nd\\e")
	f.Add(`/\040`)
	f.Add("/a\rb\u00a0c")
	f.Fuzz(func(t *testing.T, path string) {
		escaped := escape.Replace(path)
		if len(escaped) > 4*unix.PathMax || escaped == "" {
			t.Skip()
		}
		list := "1 0 0:1 / /tmp rw - tmpfs  rw\n2 0 0:2 / " + escaped + " rw - cgroup2 cgroup2 rw\n"
		if got, err := cgroup2In(strings.NewReader(list)); err != nil || got != path {
			t.Errorf("%q, %v instead of %q", got, err, path)
		}
	})
}
