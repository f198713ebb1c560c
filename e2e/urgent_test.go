package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestUrgentData: what waits in a connection goes along, the urgent byte in its place, and the signal for it (SIGURG) comes once.
func TestUrgentData(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	service := netip.MustParsePrefix("10.77.0.106/24")
	for name, address := range map[string]netip.Addr{"service address": service.Addr(), "host's own": host(t, "host-a").Address()} {
		t.Run(name, func(t *testing.T) {
			ctx := limit(t, 3*time.Minute)
			listens := "0.0.0.0"
			if address == service.Addr() {
				addAddress(ctx, t, service, "host-a")
				listens = address.String()
			}
			at := netip.AddrPortFrom(address, 7351)
			server := start(ctx, t, "host-a", "python3", script(t, "urgent.py"), listens, fmt.Sprint(at.Port()), "$ASK")
			data := dialOnce(t, at)
			if _, err := io.ReadFull(data, make([]byte, len("begin"))); err != nil {
				t.Fatal(err)
			}
			ask := dialOnce(t, at)
			answers := bufio.NewReader(ask)
			for i, to := range []string{"host-b", "host-a"} {
				write := func(c net.Conn, text string) {
					t.Helper()
					if _, err := io.WriteString(c, text); err != nil {
						t.Fatal(err)
					}
				}
				write(data, "before")
				urge(t, data, "U")
				write(data, "after")
				moved(ctx, t, server, to)
				write(ask, "?")
				answer, err := answers.ReadString('\n')
				if want := fmt.Sprintf("%d 1 before U after\n", i+1); answer != want || err != nil {
					t.Errorf("on %s: %q instead of %q, %v", to, answer, want, err)
				}
			}
		})
	}
}

// urge sends urgent data.
func urge(t *testing.T, c net.Conn, text string) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var sent error
	err = raw.Write(func(fd uintptr) bool {
		sent = unix.Sendto(int(fd), []byte(text), unix.MSG_OOB, nil)
		return !errors.Is(sent, unix.EAGAIN)
	})
	if err := errors.Join(err, sent); err != nil {
		t.Fatal(err)
	}
}
