package file

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestNetworkMounts(t *testing.T) {
	const mountinfo = `22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
35 22 0:31 / /tmp rw,nosuid,nodev shared:12 - tmpfs tmpfs rw
41 22 0:52 / /srv/common\040data rw,relatime shared:20 - nfs4 server:/data rw,vers=4.2,hard
42 22 0:53 /a /mnt/share rw,relatime - cifs //server/a rw
43 22 0:54 / /mnt/ssh rw,nosuid,nodev,relatime - fuse.sshfs user@server:/ rw
`
	table, err := procfs.ParseMounts([]byte(mountinfo))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := networkMounts(table), []string{"/srv/common data", "/mnt/share", "/mnt/ssh"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// What was written, by a descriptor or a mapping, is on its disk when it was flushed. There is no network file system here:
// files of another one take their place.
func TestFlushFile(t *testing.T) {
	dir := t.TempDir()
	dirty := func(f *os.File) uint64 {
		t.Helper()
		var stat unix.Cachestat_t
		if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &stat, 0); err != nil {
			testenv.Feature(t, 6, 5, err)
		}
		return stat.Dirty + stat.Writeback
	}
	written, err := os.Create(filepath.Join(dir, "written"))
	if err != nil {
		t.Fatal(err)
	}
	defer written.Close()
	mapped, err := os.Create(filepath.Join(dir, "mapped"))
	if err != nil {
		t.Fatal(err)
	}
	defer mapped.Close()
	if err := mapped.Truncate(1 << 14); err != nil {
		t.Fatal(err)
	}
	memory, err := unix.Mmap(int(mapped.Fd()), 0, 1<<14, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	memory[5000] = 1
	if _, err := written.Write(make([]byte, 1<<14)); err != nil {
		t.Fatal(err)
	}
	if dirty(written) == 0 || dirty(mapped) == 0 {
		t.Skip("this file system writes at once, or never")
	}
	links, err := writtenBelow(procfs.Process{PID: os.Getpid()}, []string{dir})
	if err != nil || len(links) != 3 { // two descriptors and a mapping
		t.Fatalf("%q, %v", links, err)
	}
	for _, link := range links {
		if err := flushFile(link); err != nil {
			t.Error(err)
		}
	}
	if w, m := dirty(written), dirty(mapped); w != 0 || m != 0 {
		t.Errorf("%d and %d pages are still to be written", w, m)
	}
}
