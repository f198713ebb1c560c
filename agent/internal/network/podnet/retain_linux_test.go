package podnet

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestRetain(t *testing.T) {
	const script = `import socket, sys
with open(sys.argv[1] + "/cgroup.procs", "w") as f: f.write("0")
for family, prefix in (socket.AF_INET, ""), (socket.AF_INET6, "::ffff:"):
    for address in "127.0.0.200", "127.0.0.3":
        s = socket.socket(family, socket.SOCK_DGRAM)
        s.bind((prefix + address, 0))
        s.connect((prefix + address, 9))
        print(s.getsockname()[0].split(".")[3], s.getpeername()[0].split(".")[3], end=" ")`
	testenv.Root(t)
	group, python := testenv.Cgroup(t), testenv.Tool(t, "python3")
	for _, c := range []struct {
		former []netip.Addr
		want   string
	}{
		{[]netip.Addr{netip.MustParseAddr("127.0.0.200")}, "201 201 3 3 "},
		{nil, "200 200 3 3 "},
	} {
		if err := Retain(group, c.former, netip.MustParseAddr("127.0.0.201")); err != nil {
			t.Fatal(err)
		}
		if got, err := exec.Command(python, "-c", script, group).CombinedOutput(); string(got) != strings.Repeat(c.want, 2) {
			t.Errorf("%v: got %q, %v", c.former, got, err)
		}
	}
}
