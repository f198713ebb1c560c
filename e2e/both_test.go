package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A talker is a process that talks to a server (talk.py).
type talker struct {
	*testbed.Process
	path string // of what it notes
}

// mustGoOn waits until it has had answers that it had not before.
func (k talker) mustGoOn(ctx context.Context, t *testing.T) {
	t.Helper()
	before, _ := os.ReadFile(k.path) // is not there at the beginning
	var now []byte
	err := testbed.Await(ctx, "the process to have more answers", func() (bool, error) {
		now, _ = os.ReadFile(k.path)
		return len(now) > 0 && string(now) != string(before), nil
	})
	if err != nil || strings.HasPrefix(string(now), "wrong") {
		t.Fatalf("%v: %q, %q%s", err, now, k.Output(), bed.Logs("host-a", "host-b", "host-c"))
	}
}

// TestBothEnds moves a process that talks to itself, and one that talks to its child.
func TestBothEnds(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, server := range []string{"self", "child"} {
		t.Run(server, func(t *testing.T) { testBothEnds(t, server) })
	}
}

func testBothEnds(t *testing.T, server string) {
	ctx := limit(t, 2*time.Minute)
	p := netip.MustParsePrefix("10.77.0.107/24")
	addAddress(ctx, t, p, "host-a")
	at := netip.AddrPortFrom(p.Addr(), 7361)
	notes := filepath.Join(t.TempDir(), "notes")
	k := talker{start(ctx, t, "host-a", "python3", script(t, "talk.py"), at.Addr().String(), at.Addr().String(), fmt.Sprint(at.Port()), notes, server, "$ASK"), notes}
	for _, to := range route(trips) {
		k.mustGoOn(ctx, t)
		moved(ctx, t, k.Process, to)
		k.mustGoOn(ctx, t)
	}
	note, _ := os.ReadFile(k.path) // was read before
	t.Logf("%s", note)
}

// bothMove moves two processes, each from a host to another one, at the same time.
func bothMove(ctx context.Context, t *testing.T, processes [2]*testbed.Process, to [2]string) {
	t.Helper()
	var moving sync.WaitGroup
	for i, p := range processes {
		moving.Go(func() {
			r, err := bed.Move(ctx, p, to[i])
			if err != nil || r.State != migrate.StateDone {
				t.Errorf("moving %d to %s: %v, %s, %s", p.PID, to[i], err, r.State, r.Stderr)
			}
		})
	}
	moving.Wait()
	if t.Failed() {
		t.Fatal(bed.Logs("host-a", "host-b", "host-c"))
	}
}

// endBoth ends them after a test. Either would be in the way of a look for what the other one has left: so that
// comes afterwards.
func endBoth(ctx context.Context, t *testing.T, processes *[2]*testbed.Process) {
	t.Helper()
	before, err := bed.Traces()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), testenv.Timeout)
		defer cancel()
		for _, p := range slices.Backward(processes[:]) {
			if p == nil {
				continue
			}
			if err := p.End(ctx, unix.SIGKILL); err != nil {
				t.Error(err)
			}
		}
		nothingLeft(ctx, t, before)
	})
}

// TestBothMove moves a server and its client, each from a host to another one, at the
// same time.
func TestBothMove(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 3*time.Minute)
	here, there := netip.MustParsePrefix("10.77.0.108/24"), netip.MustParsePrefix("10.77.0.109/24")
	addAddress(ctx, t, here, "host-a")
	addAddress(ctx, t, there, "host-b")
	at := netip.AddrPortFrom(here.Addr(), 7362)
	notes := filepath.Join(t.TempDir(), "notes") // goes when nobody writes there any more
	var both [2]*testbed.Process
	endBoth(ctx, t, &both)
	var err error
	if both[0], err = bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-size", "16MiB", "-echo", at.String(), "-ask", "$ASK"); err != nil {
		t.Fatal(err)
	}
	if both[1], err = bed.Start(ctx, "host-b", "python3", script(t, "talk.py"), there.Addr().String(), at.Addr().String(), fmt.Sprint(at.Port()), notes, "$ASK"); err != nil {
		t.Fatal(err)
	}
	asks := talker{both[1], notes}
	next := map[string]string{"host-a": "host-b", "host-b": "host-c", "host-c": "host-a"}
	for range 3 * len(next) { // so that everybody is where they were
		asks.mustGoOn(ctx, t)
		bothMove(ctx, t, both, [2]string{next[both[0].Host], next[both[1].Host]})
		asks.mustGoOn(ctx, t)
	}
	note, _ := os.ReadFile(notes) // was read before
	t.Logf("%s", note)
	content(ctx, t, both[0])
}

// TestGuestsBothMove moves both ends of a connection between two hosts' own addresses at the same time, to
// everywhere, also each to the other's host. Both send all the time.
func TestGuestsBothMove(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, ipv6 := range []bool{false, true} {
		t.Run(map[bool]string{false: "IPv4", true: "IPv6"}[ipv6], func(t *testing.T) {
			ctx := limit(t, 4*time.Minute)
			home := host(t, "host-a").Address()
			if ipv6 {
				home = host(t, "host-a").Address6()
			}
			dir := t.TempDir() // goes when nobody writes there any more
			var both [2]*testbed.Process
			endBoth(ctx, t, &both)
			var ends [2]talker
			for i, way := range []string{"listen", "connect"} {
				notes := filepath.Join(dir, way)
				p, err := bed.Start(ctx, []string{"host-a", "host-b"}[i], "python3", script(t, "stream.py"), home.String(), "7409", notes, way, "$ASK")
				if err != nil {
					t.Fatal(err)
				}
				both[i], ends[i] = p, talker{p, notes}
			}
			for _, to := range [][2]string{
				{"host-b", "host-a"},
				{"host-c", "host-c"},
				{"host-b", "host-a"},
				{"host-a", "host-c"},
				{"host-c", "host-b"},
				{"host-b", "host-c"},
				{"host-c", "host-a"},
				{"host-a", "host-b"},
			} {
				bothMove(ctx, t, both, to)
				for _, e := range ends {
					e.mustGoOn(ctx, t)
				}
			}
			for _, e := range ends {
				note, _ := os.ReadFile(e.path) // was read before
				t.Logf("%s", note)
			}
		})
	}
}
