package acceptqueue

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A handshake completes on another listener, whichever of its segments was lost or late.
func TestHalfOpen(t *testing.T) {
	testenv.Root(t)
	testenv.Feature(t, 6, 10, HalfOpenSupported())
	d, err := NewDeferred()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, k := range kinds {
		t.Run(k.name+"/ACK", func(t *testing.T) { testHalfOpen(t, d, k, true) })
		t.Run(k.name+"/SYN-ACK", func(t *testing.T) { testHalfOpen(t, d, k, false) })
	}
}

func testHalfOpen(t *testing.T, d *Deferred, k kind, answered bool) {
	p := newPair(t, k)
	l := p.listen(4)
	// The client's filter drops the SYN-ACK.
	var c end
	to := sockaddr(k.wire, map[int]string{unix.AF_INET: "10.9.0.1", unix.AF_INET6: "fd09::1"}[k.wire], p.port)
	if err := p.client(func() error {
		c = socket(t, k.wire, unix.IPPROTO_TCP)
		if err := errors.Join(inet.Filter{unix.BPF_RET | unix.BPF_K}.Attach(c.fd), unix.SetNonblock(c.fd, true)); err != nil {
			return err
		}
		if err := unix.Connect(c.fd, to); !errors.Is(err, unix.EINPROGRESS) {
			return err
		}
		return unix.SetNonblock(c.fd, false)
	}); err != nil {
		t.Fatal(err)
	}
	diag := p.filler().diag
	flow := &tcprepair.Socket{Local: endpoint(to), Remote: c.local()}
	eventually(t, "the handshake has begun", func() bool {
		have, err := look(diag, flow, 0)
		return err == nil && have.state == synReceived
	})
	h := p.hold()
	hear := func() {
		if err := unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0); err != nil {
			t.Fatal(err)
		}
	}
	if answered { // by a retransmission, and the client's acknowledgement and data are held
		if err := h.LetOut(); err != nil {
			t.Fatal(err)
		}
		hear()
		c.write([]byte("hello"))
	}
	halfOpen, lost := d.ListHalfOpen(func(_, remote netip.AddrPort) bool { return remote == c.local() })
	if len(halfOpen) != 1 || len(lost) != 0 {
		t.Fatalf("%d handshakes, lost: %v", len(halfOpen), lost)
	}
	if err := forget(diag, halfOpen[0], 0); err != nil {
		t.Fatal(err)
	}
	l.close()
	if k.protocol == unix.IPPROTO_TCP { // the destination would choose another window scale
		if err := os.WriteFile("/proc/sys/net/ipv4/tcp_rmem", []byte("4096 131072 1073741824"), 0); err != nil {
			t.Fatal(err)
		}
	}
	l = p.listen(4)
	if err := p.filler().PutHalfOpen(l.fd, halfOpen[0]); err != nil {
		t.Fatal(err)
	}
	if some, err := readable(l.fd); some || err != nil {
		t.Errorf("the connection can be accepted before the peer has confirmed it: %v", err)
	}
	p.release(h)
	if !answered {
		hear()
		c.write([]byte("hello"))
	}
	a, _ := l.accept()
	p.talk(c, a)
	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	go c.write(big)
	a.expect("much to the server", big)
	want := halfOpen[0].Negotiated
	want.Timestamps = false
	if now, err := tcprepair.Dump(a.fd); err != nil || now.Negotiated != want {
		t.Errorf("negotiated %+v instead of %+v: %v", now.Negotiated, want, err)
	}
}
