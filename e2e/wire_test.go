package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A tap on the lab's bridge sees what is sent in a server's name, to anybody, and what the outside world sends to it.
type tap struct {
	t       *testing.T
	fd      int
	server  netip.AddrPort
	home    bool               // its address is a host's own, which has more to say from there
	macs    map[[6]byte]string // of the hosts
	short   bool               // it sees short frames alone
	stopped chan struct{}

	mu     sync.Mutex
	frames []frame               // in the server's name, in order
	sent   map[[4]byte][]sending // by source and destination port
	ends   ends
	again  []repeat
	muted  map[string]time.Time // since when hosts must not have sent anything
}

// A frame is a TCP segment of the server, or, where its address goes along with it, anything else that comes from
// there: ARP and ICMP, too.
type frame struct {
	from         string // the host that has sent it
	at           time.Time
	segment, rst bool
}

// A sending is when data was sent first.
type sending struct {
	end uint32 // the sequence number behind it
	at  time.Time
}

// A repeat is a segment that comes again.
type repeat struct {
	after    time.Duration
	timedOut bool    // nobody has acknowledged it for as long as awaitAnswers says
	ports    [4]byte // source and destination
}

func (r repeat) String() string {
	return fmt.Sprintf("from port %d to port %d after %v", binary.BigEndian.Uint16(r.ports[:]), binary.BigEndian.Uint16(r.ports[2:]), r.after)
}

// newTap begins to look.
func newTap(t *testing.T, server netip.AddrPort) *tap {
	t.Helper()
	w := &tap{t: t, server: server, macs: make(map[[6]byte]string), sent: make(map[[4]byte][]sending), ends: ends{}, stopped: make(chan struct{})}
	for _, h := range []string{"host-a", "host-b", "host-c"} {
		w.home = w.home || server.Addr() == host(t, h).Address() || server.Addr() == host(t, h).Address6()
		if err := within(t, h, func() error {
			device, err := net.InterfaceByName("eth0")
			if err == nil {
				w.macs[[6]byte(device.HardwareAddr)] = h
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	if err := bed.Lab.AtBridge(func(bridge string) (err error) {
		all := uint16(unix.ETH_P_ALL)
		if w.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		device, err := net.InterfaceByName(bridge)
		if err != nil {
			return err
		}
		return errors.Join(w.filter(math.MaxUint32),
			unix.SetsockoptPacketMreq(w.fd, unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP, &unix.PacketMreq{Ifindex: int32(device.Index), Type: unix.PACKET_MR_PROMISC}),
			unix.SetsockoptInt(w.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20),
			unix.SetsockoptInt(w.fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1),
			unix.SetsockoptTimeval(w.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 50_000}),
			unix.Bind(w.fd, &unix.SockaddrLinklayer{Protocol: all<<8 | all>>8, Ifindex: device.Index}))
	}); err != nil {
		t.Fatal(err)
	}
	over := make(chan struct{})
	go w.read(over)
	t.Cleanup(func() {
		close(over)
		<-w.stopped
		unix.Close(w.fd)
	})
	return w
}

func (w *tap) read(over <-chan struct{}) {
	defer close(w.stopped)
	buf, control := make([]byte, 1<<17), make([]byte, 100)
	for {
		select {
		case <-over:
			return
		default:
		}
		n, told, _, _, err := unix.Recvmsg(w.fd, buf, control, 0)
		if err == nil && told >= unix.SizeofCmsghdr+16 { // a struct timespec: this goroutine may be late
			at := control[unix.SizeofCmsghdr:]
			w.take(buf[:n], time.Unix(int64(binary.NativeEndian.Uint64(at)), int64(binary.NativeEndian.Uint64(at[8:]))))
		}
	}
}

// onlyShort has it see no more than short frames, of a server that fills the network: resets and acknowledgements
// are among them.
func (w *tap) onlyShort() {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.short = true
	if err := w.filter(200); err != nil {
		w.t.Fatal(err)
	}
}

// filter keeps longer frames away, and what agents say to each other: TCP of other ports by IPv4.
func (w *tap) filter(longest uint32) error {
	const load, equal = unix.BPF_LD | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	port := uint32(w.server.Port())
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: longest, Jt: 11},
		{Code: load | unix.BPF_H, K: 12},
		{Code: equal, K: unix.ETH_P_IP, Jf: 8},
		{Code: load | unix.BPF_B, K: 14},
		{Code: equal, K: 0x45, Jf: 6}, // without options
		{Code: load | unix.BPF_B, K: 23},
		{Code: equal, K: unix.IPPROTO_TCP, Jf: 4},
		{Code: load | unix.BPF_H, K: 34},
		{Code: equal, K: port, Jt: 2},
		{Code: load | unix.BPF_H, K: 36},
		{Code: equal, K: port, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: longest},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	return unix.SetsockoptSockFprog(w.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
}

// take notes what comes from the server, and segments to it.
func (w *tap) take(b []byte, at time.Time) {
	const ethernet, arp = 14, 28
	if len(b) < ethernet+arp {
		return
	}
	ip := b[ethernet:]
	var from, to netip.Addr
	var protocol byte
	var carried []byte
	switch network := binary.BigEndian.Uint16(b[12:]); {
	case network == unix.ETH_P_ARP:
		from = netip.AddrFrom4([4]byte(ip[14:18])) // RFC 826
	case network == unix.ETH_P_IP:
		protocol, from, to = ip[9], netip.AddrFrom4([4]byte(ip[12:16])), netip.AddrFrom4([4]byte(ip[16:20]))
		ip = ip[:min(len(ip), int(binary.BigEndian.Uint16(ip[2:])))]
		carried = ip[ip[0]&0xf*4:]
	case network == unix.ETH_P_IPV6 && len(ip) >= 40:
		protocol, from, to = ip[6], netip.AddrFrom16([16]byte(ip[8:24])), netip.AddrFrom16([16]byte(ip[24:40]))
		carried = ip[40:min(len(ip), 40+int(binary.BigEndian.Uint16(ip[4:])))]
		const advertisement = 136 // of who has an address, whatever it is sent from (RFC 4861, 4.4)
		if protocol == unix.IPPROTO_ICMPV6 && len(carried) >= 24 && carried[0] == advertisement {
			from = netip.AddrFrom16([16]byte(carried[8:24]))
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	f := frame{from: w.macs[[6]byte(b[6:12])], at: at}
	if protocol != unix.IPPROTO_TCP || len(carried) < 20 {
		if from == w.server.Addr() && !w.home {
			w.frames = append(w.frames, f)
		}
		return
	}
	tcp := carried
	if refusal := tcp[13]&flagRST != 0 && binary.BigEndian.Uint32(tcp[4:]) == 0; refusal && w.home && w.macs[[6]byte(b[:6])] != "" {
		return // another agent's preflight tests the port before the server returns
	}
	var timeout time.Duration
	switch w.server {
	case netip.AddrPortFrom(from, binary.BigEndian.Uint16(tcp)):
		timeout = firstTimeout // the socket may be a new one
		f.segment, f.rst = true, tcp[13]&flagRST != 0
		if f.rst && w.ends.closed(tcp) {
			w.t.Log("a segment that came after its connection was closed in order is answered with a reset")
			f.rst = false
		}
		w.frames = append(w.frames, f)
	case netip.AddrPortFrom(to, binary.BigEndian.Uint16(tcp[2:])):
		if f.from != "" { // a host passes on what has come to it
			return
		}
		timeout = leastTimeout
	default:
		return
	}
	payload := len(tcp) - int(tcp[12]>>4)*4
	w.ends.note(tcp, payload)
	if payload > 0 && !w.short {
		seq := binary.BigEndian.Uint32(tcp[4:])
		w.noteLocked([4]byte(tcp[:4]), seq, seq+uint32(payload), at, timeout)
	}
}

// noteLocked notes data that is sent for the first time, or again.
func (w *tap) noteLocked(flow [4]byte, seq, end uint32, at time.Time, timeout time.Duration) {
	after := func(seq uint32) func(sending) bool {
		return func(s sending) bool { return int32(s.end-seq) > 0 }
	}
	sent := w.sent[flow]
	if n := len(sent); n > 0 && after(seq)(sent[n-1]) {
		took := at.Sub(sent[slices.IndexFunc(sent, after(seq))].at)
		w.again = append(w.again, repeat{took, took >= timeout, flow})
	}
	if n := len(sent); n == 0 || !after(end-1)(sent[n-1]) {
		w.sent[flow] = append(sent, sending{end, at})
	}
}

// judge says what was seen since the last time: nothing may have been reset, nothing may
// have come from a host when another one had sent something, but for the hosts of moves,
// in their order. It returns which segments came again, from either side.
func (w *tap) judge(route ...string) (again []repeat) {
	w.t.Helper()
	frames, again := w.drain()
	at := 0
	for i, f := range frames {
		for at < len(route) && f.from != route[at] {
			at++
		}
		if at == len(route) {
			w.t.Errorf("frame %d of %d is from %q, which should be silent: hosts %v, a segment: %v", i, len(frames), f.from, route, f.segment)
			return again
		}
		if since, ok := w.muted[f.from]; ok && f.at.After(since) {
			w.t.Errorf("frame %d of %d is from %s, %v after it should have fallen silent", i, len(frames), f.from, f.at.Sub(since))
		}
		if f.rst {
			w.t.Errorf("frame %d of %d, from %s, is a reset", i, len(frames), f.from)
		}
	}
	if !slices.ContainsFunc(frames, func(f frame) bool { return f.segment }) {
		w.t.Error("no segment was seen on the wire")
	}
	return again
}

// drain returns what was seen since the last time.
func (w *tap) drain() (frames []frame, again []repeat) {
	w.mu.Lock()
	defer w.mu.Unlock()
	frames, again, w.frames, w.again = w.frames, w.again, nil, nil
	return frames, again
}

// firstTimeout is what a socket that has just been made waits for an acknowledgement before it sends again (RFC 6298).
const firstTimeout = time.Second

// leastTimeout is what others wait in tests that look for time-outs: longer than even a busy machine takes to move a
// process, so that what is sent again then was lost. On their own they would wait for 200 ms, as they do in make soak.
var leastTimeout = 10 * time.Second

// awaitAnswers has sockets that are made from now on do so. They still send again what seems to be lost as later segments
// are acknowledged, or to probe for that (RFC 8985).
func awaitAnswers(t *testing.T) {
	t.Helper()
	const setting = "/proc/sys/net/ipv4/tcp_rto_min_us"
	set := func(host string, value []byte) (before []byte) {
		if err := within(t, host, func() (err error) {
			if before, err = os.ReadFile(setting); err == nil {
				err = os.WriteFile(setting, value, 0)
			}
			return err
		}); err != nil && !errors.Is(err, fs.ErrNotExist) { // before Linux 6.11 the machine must not be busy
			t.Fatal(err)
		}
		return before
	}
	for _, host := range []string{"host-a", "host-b", "host-c", "client"} {
		before := set(host, []byte(fmt.Sprint(leastTimeout.Microseconds())))
		t.Cleanup(func() { set(host, before) })
	}
}

// mustNotTimeOut fails if any of them was sent again for a time-out.
func mustNotTimeOut(t *testing.T, again []repeat) {
	t.Helper()
	if slices.ContainsFunc(again, func(r repeat) bool { return r.timedOut }) {
		t.Errorf("segments came again after time-outs: %v", again)
		for _, name := range []string{"host-a", "host-b", "host-c", "client"} {
			counters, err := host(t, name).Exec(t.Context(), "nstat", "-as", "*Drop*", "*Prune*", "*PAWS*", "*Window*", "*Timeouts", "*Probe*", "*Reneging")
			t.Logf("%s: %s %v", name, strings.Fields(counters), err)
		}
	}
}
