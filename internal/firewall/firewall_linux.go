package firewall

import (
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// timeout bounds each request. The library waits for one answer per message, and a
// kernel that is out of memory or lacks nftables sends fewer (nfnetlink_rcv_batch).
var timeout = 20 * time.Second

// New is [nftables.New] with a timeout: an unanswered request fails with [os.ErrDeadlineExceeded].
func New() (*nftables.Conn, error) {
	if p := protector.Load(); p != nil {
		p.sync() // a reader must not mistake a flushed table for a removed one
	}
	return nftables.New(nftables.WithSockOptions(func(socket *netlink.Conn) error {
		return socket.SetReadDeadline(time.Now().Add(timeout))
	}))
}

// Existing returns those of the named devices that exist. Older kernels reject a
// chain for a missing device, and newer ones wait for it.
func Existing(devices []string) ([]string, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("looking up network devices: %w", err)
	}
	defer unix.Close(fd)
	return slices.DeleteFunc(slices.Clone(devices), func(name string) bool {
		request, err := unix.NewIfreq(name)
		return err != nil || unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, request) != nil
	}), nil
}
