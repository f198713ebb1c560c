package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// TestSigned: a server that takes nothing without a signature (TCP-MD5), as routers do, moves with a connection, with clients that
// wait to be accepted, and with its key for the next ones.
func TestSigned(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for name, service := range map[string]string{"IPv4": "10.77.0.170/24", "IPv6": "fd77::170/64"} {
		t.Run(name, func(t *testing.T) {
			ctx := limit(t, 3*time.Minute)
			p := netip.MustParsePrefix(service)
			at := netip.AddrPortFrom(p.Addr(), 7179)
			addAddress(ctx, t, p, "host-a")
			server := &slow{Process: start(ctx, t, "host-a", "python3", script(t, "slow.py"), at.Addr().String(), fmt.Sprint(at.Port()), "signed", "$ASK"), at: at}
			server.orders = dialSigned(t, netip.AddrPortFrom(at.Addr(), at.Port()+1))
			for _, to := range []string{"host-b", "host-a"} {
				long, ended := dialSigned(t, at), dialSigned(t, at)
				long.say(t, strings.Repeat("x", 50_000))
				ended.say(t, "all that there is\n")
				if err := ended.CloseWrite(); err != nil {
					t.Fatal(err)
				}
				moved(ctx, t, server.Process, to)
				long.say(t, "\n")
				server.accept(t, long, ended)
			}
		})
	}
}

func dialSigned(t *testing.T, to netip.AddrPort) *waiter {
	t.Helper()
	return newWaiter(t, dialBy(t, to, net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlled := c.Control(func(fd uintptr) { err = inettest.Sign(int(fd), netip.PrefixFrom(to.Addr(), 0), "secret") })
		return errors.Join(controlled, err)
	}}))
}
