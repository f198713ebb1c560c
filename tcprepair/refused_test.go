package tcprepair

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// A refused connect is restored by connecting to a temporary peer. With few
// ephemeral ports, the socket must not get the peer's port and connect to itself.
func TestRefusedWithFewPorts(t *testing.T) {
	const historyOption = 1 << 15
	for _, f := range families {
		t.Run(f.name, func(t *testing.T) {
			inettest.EnterNetwork(t)
			server, client := f.connect(t)
			if err := unix.SetsockoptLinger(client.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err != nil {
				t.Fatal(err)
			}
			client.close()
			server.awaitState(Closed)
			s, _ := server.take(false)
			history := encode(uint32(inet.AddressChosen | inet.PortReleased | inet.NeverAnswered))
			s.Options = append([]inet.Option{{Level: unix.SOL_SOCKET, Name: historyOption, Value: history}}, s.Options...)

			if err := os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte("20000 20003"), 0); err != nil {
				t.Fatal(err)
			}
			for range 50 {
				fd, err := Restore(s, false)
				if err != nil {
					t.Fatal(err)
				}
				if got := unix.Errno(must(unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR))); got != unix.ECONNREFUSED {
					t.Errorf("SO_ERROR is %v, want ECONNREFUSED", got)
				}
				unix.Close(fd)
			}
		})
	}
}
