package hold

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// A segment that passes through the network stack while a hold begins is either delivered or held.
func TestBeginLosesNothing(t *testing.T) {
	for name, begin := range map[string]func(*Hold, []Flow) error{
		"BeginFlows":   (*Hold).BeginFlows,
		"ReplaceFlows": func(h *Hold, flows []Flow) error { return errors.Join(h.BeginFlows(nil), h.ReplaceFlows(flows)) },
	} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, false)
			flow := Flow{Local: netip.AddrPortFrom(p.serverAddr, 7), Remote: netip.AddrPortFrom(p.peer.local().Addr(), 9)}
			h, err := Prepare(Config{Name: "test", Devices: []string{"wire", "lo"}, Peers: true})
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close()
			want := segmentsReceived(t)
			for round := range 40 {
				stop := p.stream(flow)
				began := begin(h, []Flow{flow})
				sent, err := stop()
				if err := errors.Join(began, err, h.Deliver(t.Context())); err != nil {
					t.Fatal(err)
				}
				want += sent
				for deadline := time.Now().Add(testenv.Timeout); segmentsReceived(t) != want; <-time.After(time.Millisecond) {
					if time.Now().After(deadline) {
						t.Fatalf("round %d: %d of %d segments were lost", round, want-segmentsReceived(t), sent)
					}
				}
			}
		})
	}
}

// stream sends resets, which get no reply, from the client until stop is called.
func (p *pair) stream(f Flow) (stop func() (sent int, err error)) {
	const limit = 20_000 // fits into a hold
	segment := make([]byte, 20)
	binary.BigEndian.PutUint16(segment, f.Remote.Port())
	binary.BigEndian.PutUint16(segment[2:], f.Local.Port())
	segment[12], segment[flagsAt] = 5<<4, flagRST
	var stopped atomic.Bool
	sent, started, done := 0, make(chan struct{}), make(chan error)
	go func() {
		done <- p.client(func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
			close(started)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			for ; err == nil && sent < limit && !stopped.Load(); sent++ {
				err = unix.Sendto(fd, segment, 0, p.address(0))
			}
			return err
		})
	}()
	<-started
	return func() (int, error) {
		stopped.Store(true)
		err := <-done
		return sent, err
	}
}

// segmentsReceived counts the segments that have reached TCP in the caller's network namespace, valid or not.
func segmentsReceived(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile("/proc/thread-self/net/snmp")
	if err != nil {
		t.Fatal(err)
	}
	rows := strings.Split(string(text), "\nTcp:")
	n, err := strconv.Atoi(strings.Fields(rows[2])[slices.Index(strings.Fields(rows[1]), "InSegs")])
	if err != nil {
		t.Fatal(err)
	}
	return n
}
