package tcprepair

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

var hiddenReader = sync.OnceValues(inet.NewHiddenReader)

// Connections whose segments are signed go on in every state: an end takes nothing without the signature.
func TestSigned(t *testing.T) {
	for _, f := range families {
		f.prepare = func(fd int) error {
			peer := netip.MustParseAddr(f.client).Unmap()
			return errors.Join(
				inettest.Sign(fd, netip.PrefixFrom(peer, 8), "of the neighbours"),
				inettest.Sign(fd, netip.PrefixFrom(peer, peer.BitLen()), "of the two"),
				inettest.Sign(fd, netip.PrefixFrom(peer.Next(), peer.BitLen()), "of somebody else"))
		}
		for _, c := range stateCases {
			t.Run(f.name+"/"+c.state.String(), func(t *testing.T) { testState(t, f, c, true) })
		}
		t.Run(f.name+"/several keys", func(t *testing.T) {
			inettest.EnterNetwork(t)
			server, client := f.connectTo(t, f.listen(t, unix.IPPROTO_TCP).move())
			server.shutdown()
			client.awaitState(CloseWait)
			client.move().write("hello")
			server.read(len("hello"))
		})
	}
}

// The times at which data was sent are numbered by its bytes, from when the program has asked for them.
func TestNumberedTimes(t *testing.T) {
	inettest.EnterNetwork(t)
	server, client := families[0].connect(t)
	server.write("not counted")
	server.acknowledged()
	const flags = unix.SOF_TIMESTAMPING_OPT_ID | unix.SOF_TIMESTAMPING_TX_ACK | unix.SOF_TIMESTAMPING_OPT_TSONLY
	if err := inet.SetInt(server.fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPING, flags); err != nil {
		t.Fatal(err)
	}
	for _, last := range []uint32{4, 9, 14} {
		server.write("12345")
		server.acknowledged()
		control := make([]byte, 200)
		_, n, _, _, err := unix.Recvmsg(server.fd, make([]byte, 1), control, unix.MSG_ERRQUEUE)
		if err != nil {
			t.Fatal(err)
		}
		messages := must(unix.ParseSocketControlMessage(control[:n]))
		var told unix.SockExtendedErr
		must(binary.Decode(messages[len(messages)-1].Data, binary.NativeEndian, &told))
		if told.Data != last {
			t.Errorf("byte %d is told as %d", last, told.Data)
		}
		server = server.move()
	}
	client.read(len("not counted") + 15)
}

// A connection goes on sending with the flow label that it has leased, and one that answers with its peer's with that.
func TestFlowLabels(t *testing.T) {
	inettest.EnterNetwork(t)
	const manager, flowinfo, label = 32, 11, 0x12345 // IPV6_FLOWLABEL_MGR, IPV6_FLOWINFO
	f := families[1]
	listener, client := f.listen(t, unix.IPPROTO_TCP), f.socket(t, unix.IPPROTO_TCP)
	if err := errors.Join(
		os.WriteFile("/proc/sys/net/ipv6/flowlabel_consistency", []byte("0"), 0),
		inet.Set(listener.fd, unix.SOL_IPV6, manager, []byte{22: 4, 31: 0}),                                 // IPV6_FL_F_REFLECT
		inet.Set(client.fd, unix.SOL_IPV6, manager, []byte{15: 1, 17: 0x01, 0x23, 0x45, 21: 255, 1, 31: 0}), // for ::1 and anybody, to be made
		inet.Dial(client.fd, f.sockaddr(f.client, portOf(must(unix.Getsockname(listener.fd)))), []inet.Option{{Level: unix.SOL_IPV6, Value: []byte{0, 0x01, 0x23, 0x45}}}),
	); err != nil {
		t.Fatal(err)
	}
	fd, _, err := inettest.Accept(listener.fd)
	server := end{t, must(fd, err)}.move()
	client = client.move()
	if lease, err := inet.Get(client.fd, unix.SOL_IPV6, manager, 32); err != nil || binary.BigEndian.Uint32(lease[16:]) != label {
		t.Errorf("its lease is %x, %v", lease, err)
	}
	for _, way := range [][2]end{{client, server}, {server, client}} {
		if err := inet.SetInt(way[1].fd, unix.SOL_IPV6, flowinfo, 1); err != nil { // or it does not look
			t.Fatal(err)
		}
		way[0].write("x")
		way[1].read(1)
		heard := must(inet.Ask(way[1].fd, unix.SOL_IPV6, manager, []byte{22: 8, 31: 0})) // IPV6_FL_F_REMOTE
		if got := binary.BigEndian.Uint32(heard[16:]); got != label {
			t.Errorf("a segment has the label %x", got)
		}
	}
}

// The host has an anycast address as long as the socket lives.
func TestAnycast(t *testing.T) {
	inettest.EnterNetwork(t)
	e := families[1].socket(t, unix.IPPROTO_TCP)
	if err := errors.Join(
		os.WriteFile("/proc/sys/net/ipv6/conf/lo/forwarding", []byte("1"), 0), // hosts have those of their networks only
		unix.SetsockoptIPv6Mreq(e.fd, unix.SOL_IPV6, unix.IPV6_JOIN_ANYCAST, &unix.IPv6Mreq{Multiaddr: [16]byte{0xfd, 15: 7}, Interface: 1}),
	); err != nil {
		t.Fatal(err)
	}
	has := func() bool {
		return strings.Contains(string(must(os.ReadFile("/proc/thread-self/net/anycast6"))), "fd000000000000000000000000000007")
	}
	if e = e.move(); !has() {
		t.Error("it is gone after the move")
	}
	if e.close(); has() {
		t.Error("it outlives the socket")
	}
}

// A policy of IPsec that keeps a socket from a port still does, and from no other.
func TestPolicy(t *testing.T) {
	for _, f := range families[:2] {
		t.Run(f.name, func(t *testing.T) {
			inettest.EnterNetwork(t)
			blocked, free := must(unix.Getsockname(f.listen(t, unix.IPPROTO_TCP).fd)), must(unix.Getsockname(f.listen(t, unix.IPPROTO_TCP).fd))
			e := f.socket(t, unix.IPPROTO_TCP)
			level, name, policy := unix.SOL_IP, unix.IP_XFRM_POLICY, []byte{34: 0xff, 0xff, 40: unix.AF_INET, 160: 1, 1, 167: 0} // what goes out is blocked
			if f.name == "IPv6" {
				level, name, policy[40] = unix.SOL_IPV6, unix.IPV6_XFRM_POLICY, unix.AF_INET6
			}
			binary.BigEndian.PutUint16(policy[32:], uint16(portOf(blocked)))
			if err := inet.Set(e.fd, level, name, policy); err != nil {
				t.Fatal(err)
			}
			e = e.move().move()
			if err := inettest.Connect(e.fd, blocked); !errors.Is(err, unix.EPERM) {
				t.Errorf("connecting to the one: %v", err)
			}
			if err := inettest.Connect(e.fd, free); err != nil {
				t.Errorf("connecting to the other: %v", err)
			}
		})
	}
}
