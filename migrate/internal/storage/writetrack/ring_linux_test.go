package writetrack

import (
	"errors"
	"fmt"
	"os/exec"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// ringProgram creates a ring, joins the cgroup argv[1], and runs one request with the opcode argv[2].
const ringProgram = `
import ctypes, mmap, os, struct, sys
libc, params = ctypes.CDLL(None), ctypes.create_string_buffer(120)
ring = libc.syscall(425, 1, params)
queues, entries = (mmap.mmap(ring, 4096, offset=at) for at in (0, 1 << 28))
with open(sys.argv[1] + "/cgroup.procs", "w") as members: members.write("0")
struct.pack_into("B3xi", entries, 0, int(sys.argv[2]), os.memfd_create("file"))
struct.pack_into("I", queues, struct.unpack_from("I", params, 44)[0], 1) # the tail
assert libc.syscall(426, ring, 1, 1, 1, None, None) == 1
`

func TestRingIsJudgedByItsRequests(t *testing.T) {
	testenv.Root(t)
	tree, other := testenv.Cgroup(t), testenv.Cgroup(t)
	tracker, err := Start([]string{tree})
	testenv.Feature(t, 6, 1, err)
	defer tracker.Close()
	const fallocate, read, write, epollCtl = 17, 22, 23, 29
	for _, c := range []struct {
		cgroup   string
		opcode   int
		untraced bool
	}{{tree, epollCtl, false}, {tree, write, true}, {tree, fallocate, true}, {tree, read, true}, {other, write, false}} {
		out, runErr := exec.Command(testenv.Tool(t, "python3"), "-IS", "-c", ringProgram, c.cgroup, fmt.Sprint(c.opcode)).CombinedOutput()
		if changes, err := tracker.Take(); errors.Join(runErr, err) != nil || changes.Untraced != c.untraced {
			t.Errorf("%+v: untraced is %v; %v: %s", c, changes.Untraced, errors.Join(runErr, err), out)
		}
	}
}
