package netsock

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A process that the tree has forked since it was listed is not another process at its address.
func TestNewChildAtAddress(t *testing.T) {
	address := netip.MustParseAddr("127.0.0.124")
	along := []netip.Prefix{netip.PrefixFrom(address, 8)}
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: address.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	socket, err := listener.File()
	listener.Close()
	if err != nil {
		t.Fatal(err)
	}
	child := exec.Command("sleep", "999")
	child.ExtraFiles = []*os.File{socket}
	err = child.Start()
	socket.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = child.Process.Kill(), child.Wait() }()
	for name, tt := range map[string]struct {
		pids           []int
		joined, blamed bool
	}{
		"child of a member":           {pids: []int{os.Getpid()}},
		"orphan in the tree's cgroup": {joined: true},
		"outsider":                    {blamed: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
			d.Sharing = kind.NewSharing()
			d.Sharing.Joined = func(pid int) bool { return tt.joined && pid == child.Process.Pid }
			if err := CheckAddressesAlong(d, along, tt.pids); err != nil {
				t.Fatal(err)
			}
			if blamed := len(d.Blockers) > 0; blamed != tt.blamed || blamed && !strings.Contains(d.Blockers[0].Detail, fmt.Sprintf("process %d (", child.Process.Pid)) {
				t.Errorf("the blockers are %v", d.Blockers)
			}
			if others, err := addressesOfOthers(tt.pids); err != nil || others[address] != (tt.pids == nil) {
				t.Errorf("the addresses of other processes are %v, %v", others, err)
			}
		})
	}
}
