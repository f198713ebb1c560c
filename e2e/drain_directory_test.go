package e2e

import (
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// mappedCounter adds one to the digit in a mapped file, whose descriptor is closed, for each file named request.
const mappedCounter = `
import ctypes, os, sys, time
libc, path, request = ctypes.CDLL(None), sys.argv[1], sys.argv[2]
libc.mmap.restype = ctypes.POINTER(ctypes.c_ubyte)
fd = os.open(path, os.O_CREAT | os.O_RDWR)
os.write(fd, b"0")
counter = libc.mmap(None, ctypes.c_size_t(1), 3, 1, fd, ctypes.c_long(0))
os.close(fd)
while True:
    if os.path.exists(request):
        counter[0] += 1
        os.remove(request)
    time.sleep(0.02)
`

// A directory migrates only with the tree that uses it. Any other tree would replace it under the server that has just arrived.
func TestDrainCarriesDirectoryWithItsUser(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, testenv.Timeout)
	anotherLab(ctx, t)
	s := site{t, ctx, func(name, script string) (string, error) {
		return host(t, name).Exec(ctx, "env", "PATH="+bed.Bin+":/usr/bin:/usr/sbin", "sh", "-ec", "exec 2>&1; cd /; "+script)
	}}
	const (
		dir, detached = "/srv/local/data", " </dev/null >/dev/null 2>&1 &"
		drain         = "drain host-a --to host-b --max-parallel 1 --carry-directory " + dir
	)
	request := t.TempDir() + "/request"
	add := func() {
		s.sh("host-a", "touch "+request)
		s.await("host-a", "test ! -e "+request)
	}
	s.sh("host-a", "mkdir "+dir+"; setsid sleep 1000"+detached)
	s.prints(drain, 2, "0 moved, 1 staying", "no workload on host-a has a file open or mapped in "+dir)

	s.sh("host-a", "setsid python3 -c '"+mappedCounter+"' "+dir+"/counter "+request+detached)
	add()
	s.sh("host-a", "setsid sleep 1001"+detached) // after the server
	s.sh("host-a", "cd "+dir+"; setsid sleep 1002"+detached+" echo $! >/run/reader")
	s.prints("drain host-a --dry-run --carry-directory "+dir, 2, "would move 2 of 4 trees", dir+" is in use by each of")
	s.sh("host-a", "kill $(cat /run/reader)")
	s.await("host-a", "test ! -e /proc/$(cat /run/reader)/cwd")

	s.prints(drain, 0, "3 moved")
	add()
	add()
	if got := s.sh("host-b", "cat "+dir+"/counter"); got != "3" {
		t.Errorf("the server has acknowledged 3 requests, and its file says %s", got)
	}
	if out := s.prints("undrain host-a --move-back", 0); strings.Count(out, "moved back") != 3 {
		t.Error("not all have moved back")
	}
	add()
	if got := s.sh("host-a", "cat "+dir+"/counter"); got != "4" {
		t.Errorf("after the return the file says %s, want 4", got)
	}
}
