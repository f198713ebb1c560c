package tcprepair

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// deaf makes an end lose every segment that comes to it, until the function
// that it returns is called.
func (e end) deaf() (hear func()) {
	e.t.Helper()
	return e.filter([]unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}})
}

// dropFIN is a socket filter that accepts only segments without a FIN.
var dropFIN = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: 13}, // the flags of the TCP header
	{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: 1, Jf: 1},
	{Code: unix.BPF_RET | unix.BPF_K},
	{Code: unix.BPF_RET | unix.BPF_K, K: 1<<32 - 1},
}

func (e end) filter(program []unix.SockFilter) (detach func()) {
	e.t.Helper()
	err := unix.SetsockoptSockFprog(e.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	if err != nil {
		e.t.Fatal(err)
	}
	return func() {
		e.t.Helper()
		if err := unix.SetsockoptInt(e.fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0); err != nil {
			e.t.Fatal(err)
		}
	}
}

func (e end) state() State {
	e.t.Helper()
	info, err := unix.GetsockoptTCPInfo(e.fd, unix.SOL_TCP, unix.TCP_INFO)
	if err != nil {
		e.t.Fatal(err)
	}
	return State(info.State)
}

func (e end) awaitState(want State) {
	e.t.Helper()
	for deadline := time.Now().Add(testenv.Timeout); e.state() != want; {
		if time.Now().After(deadline) {
			e.t.Fatalf("%v instead of %v", e.state(), want)
		}
	}
}

// take dumps a socket and puts it together again from what it would be on
// another host. What is sent meanwhile is lost. Early, that is in two steps.
func (e end) take(early bool) (*Socket, end) {
	e.t.Helper()
	hidden := must(hiddenReader())
	// For each table that comes or goes the kernel patches its own code, and an emulated guest has locked up in these tests. There
	// this end alone is deaf: a peer that may send has to be, too.
	if !testing.Short() {
		defer inettest.Silence(e.t, Priority)()
	} else if e.state().Connected() {
		e.deaf()
	}
	dumped, err := DumpWith(hidden, e.fd)
	if err != nil {
		e.t.Fatalf("dump: %v", err)
	}
	sent, err := json.Marshal(dumped)
	if err != nil {
		e.t.Fatal(err)
	}
	var s Socket
	if err := json.Unmarshal(sent, &s); err != nil {
		e.t.Fatal(err)
	}
	s.Filter = nil // what may have made it deaf
	if err := Discard(e.fd); err != nil {
		e.t.Fatal(err)
	}
	fd, err := must(NewRestorer()).Restore(&s, early)
	if err != nil {
		e.t.Fatalf("restore: %v", err)
	}
	if early && s.Ended { // somebody has begun with it
		to, err := inet.Sockaddr(s.Local, s.IPv6)
		if err == nil {
			err = inettest.Connect(fd, to) // in repair mode, which needs nobody there
		}
		if err != nil {
			e.t.Fatalf("connecting half-way: %v", err)
		}
	}
	if early {
		for range 2 { // by somebody who does not know whether it was done
			if err := Arrive(fd, s.Rest()); err != nil {
				e.t.Fatalf("arrive: %v", err)
			}
		}
	}
	if err := unix.SetNonblock(fd, false); err != nil {
		e.t.Fatal(err)
	}
	return &s, end{e.t, fd}
}

func (e end) move() end {
	e.t.Helper()
	s, moved := e.take(e.state().Connected())
	for range 2 {
		if err := Activate(moved.fd, s.Rest()); err != nil {
			e.t.Fatalf("activate: %v", err)
		}
	}
	return moved
}

// A stateCase brings a connection into a state: server is the end that moves.
type stateCase struct {
	state State
	enter func(server, client end) (then func())
	// What either end may still send.
	serverWrites, clientWrites bool
}

func nothing() {}

var stateCases = []stateCase{
	{
		state: Established, serverWrites: true, clientWrites: true,
		enter: func(_, _ end) func() { return nothing },
	},
	{
		state: CloseWait, serverWrites: true,
		enter: func(_, client end) func() { client.shutdown(); return nothing },
	},
	{
		state: FinWait1, clientWrites: true,
		enter: func(server, client end) func() {
			hear := client.deaf()
			server.shutdown()
			return hear
		},
	},
	{
		state: FinWait2, clientWrites: true,
		enter: func(server, _ end) func() { server.shutdown(); return nothing },
	},
	{
		state: Closing,
		enter: func(server, client end) func() {
			hear := client.filter(dropFIN)
			server.shutdown()
			client.shutdown()
			client.awaitState(FinWait2) // or it could retransmit its FIN to the half-restored socket
			return hear
		},
	},
	{
		state: LastAck,
		enter: func(server, client end) func() {
			client.shutdown()
			server.awaitState(CloseWait)
			hear := client.deaf()
			server.shutdown()
			return hear
		},
	},
}

func TestStates(t *testing.T) {
	for _, f := range families {
		for _, c := range stateCases {
			for _, data := range []string{"empty queues", "data"} {
				t.Run(f.name+"/"+c.state.String()+"/"+data, func(t *testing.T) {
					testState(t, f, c, data == "data")
				})
			}
		}
	}
}

func testState(t *testing.T, f netFamily, c stateCase, data bool) {
	inettest.EnterNetwork(t)
	server, client := f.connect(t)
	toServer, toClient := "", ""
	if data {
		toServer, toClient = strings.Repeat("from the client ", 1000), strings.Repeat("from the server ", 500)
		client.write(toServer)
		server.write(toClient)
	}
	then := c.enter(server, client)
	server.awaitState(c.state)
	server = server.move()
	then()

	if c.clientWrites {
		client.write("later")
		toServer += "later"
	}
	if c.serverWrites {
		server.write("later")
		toClient += "later"
	}
	if diff := cmp.Diff(toServer, server.read(len(toServer))); diff != "" {
		t.Errorf("what the server reads (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(toClient, client.read(len(toClient))); diff != "" {
		t.Errorf("what the client reads (-want +got):\n%s", diff)
	}
	if c.clientWrites {
		client.shutdown()
	}
	if c.serverWrites {
		server.shutdown()
	}
	server.readEnd()
	client.readEnd()
	for _, e := range []end{server, client} {
		if err, _ := unix.GetsockoptInt(e.fd, unix.SOL_SOCKET, unix.SO_ERROR); err != 0 {
			t.Errorf("an end has the error %v", unix.Errno(err))
		}
		e.close()
	}
}

// Who takes over finds a connection half way: of two steps the first was made.
func TestArriveHalfWay(t *testing.T) {
	for to, from := range map[State]State{LastAck: CloseWait, FinWait2: FinWait1, Closing: FinWait1} {
		t.Run(to.String(), func(t *testing.T) {
			inettest.EnterNetwork(t)
			server, client := families[0].connect(t)
			stateCases[slices.IndexFunc(stateCases, func(c stateCase) bool { return c.state == from })].enter(server, client)
			server.awaitState(from)
			client.deaf()
			s, moved := server.take(true)
			s.State = to
			if err := Arrive(moved.fd, s.Rest()); err != nil || moved.state() != to {
				t.Errorf("%v, %v", moved.state(), err)
			}
		})
	}
}

// What is said in the peer's name may take its time, on a busy processor or, here, in a slow device. Until the FIN has come the kernel
// refuses a window that begins behind it.
func TestArriveSlowly(t *testing.T) {
	inettest.EnterNetwork(t)
	server, client := families[0].connect(t)
	client.shutdown()
	server.awaitState(CloseWait)
	client.awaitState(FinWait2) // the window has moved on
	client.deaf()
	s := must(Dump(server.fd))
	if err := Discard(server.fd); err != nil {
		t.Fatal(err)
	}
	moved := end{t, must(Restore(s, true))}
	defer Discard(moved.fd)
	const rate, burst = 1000, 100 // bytes a second, and at once
	slow := &netlink.Tbf{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: 1, Parent: netlink.HANDLE_ROOT}, Rate: rate, Limit: 1 << 16, Buffer: netlink.Xmittime(rate, burst)}
	if err := netlink.QdiscAdd(slow); err != nil {
		t.Fatal(err)
	}
	for range 2 { // which use the burst up
		if err := s.Inject(s.Receive.Seq, nil, false); err != nil {
			t.Fatal(err)
		}
	}
	if err := Arrive(moved.fd, s.Rest()); err != nil || moved.state() != CloseWait {
		t.Errorf("%v, %v", moved.state(), err)
	}
}

// Where the program has shut a connection down for reading it is told of an end, which the peer has not sent.
func TestShutForReading(t *testing.T) {
	for _, f := range families {
		for name, how := range map[string]int{"alone": unix.SHUT_RD, "and writing": unix.SHUT_RDWR} {
			t.Run(f.name+"/"+name, func(t *testing.T) {
				inettest.EnterNetwork(t)
				server, client := f.connect(t)
				client.write("before")
				client.acknowledged()
				if err := unix.Shutdown(server.fd, how); err != nil {
					t.Fatal(err)
				}
				if how == unix.SHUT_RDWR {
					server.awaitState(FinWait2)
				}
				for range 2 {
					server = server.move()
				}
				if got := server.read(len("before")); got != "before" {
					t.Errorf("it reads %q", got)
				}
				if n, err := unix.Read(server.fd, make([]byte, 1)); n != 0 || err != nil {
					t.Errorf("it reads %d bytes more, %v", n, err)
				}
				if how == unix.SHUT_RD {
					server.write("answer")
					client.read(len("answer"))
				}
			})
		}
	}
}
