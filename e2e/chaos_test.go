package e2e

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/migrate"
)

// In each of these tests a key-value server moves again and again, and chance says what happens to whom, and when. Every time exactly one
// copy runs afterwards, no client has lost its connection, what all of them have heard is linearizable, and nothing is left over.

var (
	chaosRuns = 6
	chaosSeed uint64
)

// A trouble does something to one of those who take part, and returns how it ends.
type trouble func(f *fault, victim string) (end func())

func TestChaosKills(t *testing.T) { chaos(t, map[string]trouble{"kill -9": killed}) }

func TestChaosStops(t *testing.T) {
	chaos(t, map[string]trouble{"SIGSTOP": stopped, "cancel": cancelled})
}

func TestChaosLinks(t *testing.T) {
	chaos(t, map[string]trouble{"link cut": cutOff, "link slow": slowed})
}

func killed(f *fault, victim string) func() {
	back := f.kill(victim)
	return func() { f.await("the "+victim+" to be back", back) }
}

func stopped(f *fault, victim string) func() {
	name, which := f.whereIs(victim)
	d := host(f.t, name).Daemon(which)
	if f.held != nil && f.held.Log() == d.Log() {
		f.held = nil // it stands still already, and goes on doing so
	}
	send := func(signal unix.Signal) error { return d.Signal(context.WithoutCancel(f.ctx), signal) }
	return f.between(func() error { return send(unix.SIGSTOP) }, func() error { return send(unix.SIGCONT) })
}

func cancelled(f *fault, _ string) func() {
	c := f.command("cancel", f.id)
	return f.between(c.Start, func() error {
		_ = c.Wait() // it may be too late
		return nil
	})
}

func cutOff(f *fault, victim string) func() {
	name, _ := f.whereIs(victim)
	h := host(f.t, name)
	return f.between(func() error { return h.SetLink(false) }, func() error { return h.SetLink(true) })
}

func slowed(f *fault, victim string) func() {
	name, _ := f.whereIs(victim)
	h := host(f.t, name)
	return f.between(func() error { return h.LimitLink(100 << 10) }, func() error { return h.LimitLink(0) })
}

// between calls begin, and returns what calls end, which the test's end does otherwise.
func (f *fault) between(begin, end func() error) func() {
	f.t.Helper()
	if err := begin(); err != nil {
		f.t.Fatal(err)
	}
	once := sync.OnceFunc(func() {
		if err := end(); err != nil {
			f.t.Error(err)
		}
	})
	f.t.Cleanup(once)
	return once
}

// chaos runs migrations with these troubles, and prints a table of what has come of them.
func chaos(t *testing.T, troubles map[string]trouble) {
	kinds := slices.Sorted(maps.Keys(troubles))
	table := make(map[string]map[migrate.State]int)
	first := cmp.Or(chaosSeed, uint64(time.Now().UnixMicro()))
	for seed := first; seed < first+uint64(chaosRuns); seed++ {
		random := rand.New(rand.NewPCG(seed, 0))
		kind, victim := kinds[random.IntN(len(kinds))], []string{source, destination, leader}[random.IntN(3)]
		// Half of them come at a named point, the others at any time. They last from 10 ms, which nobody notices, to 5 s, when hosts count as dead.
		at := instant{point: fmt.Sprint(time.Duration(random.IntN(400)) * time.Millisecond)}
		if random.IntN(2) == 0 {
			at = instants[random.IntN(len(instants))]
		}
		lasts := 10 * time.Millisecond << random.IntN(10)
		var outcome migrate.State
		passed := t.Run(fmt.Sprintf("%d %s %s at %s for %v", seed, kind, victim, at.point, lasts), func(t *testing.T) {
			f, h := newFault(t, at.held, at.point), &history{began: time.Now()}
			clients := h.dial(f)
			f.begin(at.flags...)
			mustServe(t, clients, func() {
				if after, err := time.ParseDuration(at.point); err == nil {
					<-time.After(after)
				} else {
					f.await("the migration to be held", f.isHeld)
				}
				end := troubles[kind](f, victim)
				f.letGo()
				<-time.After(lasts)
				end()
				outcome = f.judge([]migrate.State{migrate.StateDone, migrate.StateAborted, migrate.StateRefused})
			})
			f.clients = append(f.clients, clients...)
			f.end()
			h.judge(t)
		})
		row := kind + "\t" + victim
		if table[row] == nil {
			table[row] = make(map[migrate.State]int)
		}
		if !passed {
			outcome = ""
		}
		table[row][outcome]++
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "fault\tof\tdone\taborted\trefused\tfailed (lost, twice, reset, left over)")
	for _, row := range slices.Sorted(maps.Keys(table)) {
		n := table[row]
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\n", row, n[migrate.StateDone], n[migrate.StateAborted], n[migrate.StateRefused], n[""])
	}
	_ = w.Flush() // into memory
	fmt.Fprint(os.Stdout, text.String())
}

// A history is what clients have asked and heard, and when.
type history struct {
	began time.Time
	mu    sync.Mutex
	all   []porcupine.Operation
}

type swap struct{ key, value string }

// dial connects clients that give a few keys ever new values.
func (h *history) dial(f *fault) (all testbed.Clients) {
	for id := range 4 {
		c, err := bed.Dial(f.ctx, "client", netip.AddrPortFrom(alongFault.Addr(), 7351), func(conn io.Writer, answers *bufio.Reader, n int) error {
			s, call := swap{fmt.Sprint(n % 3), fmt.Sprint(id, "-", n)}, time.Since(h.began)
			if _, err := fmt.Fprintln(conn, "swap", s.key, s.value); err != nil {
				return err
			}
			before, err := answers.ReadString('\n')
			h.mu.Lock()
			defer h.mu.Unlock()
			h.all = append(h.all, porcupine.Operation{ClientId: id, Input: s, Call: int64(call), Output: strings.TrimSpace(before), Return: int64(time.Since(h.began))})
			return err
		})
		if err != nil {
			f.t.Fatal(err)
		}
		f.t.Cleanup(func() { _ = c.Conn.Close() }) // has ended, if the test has not failed
		all = append(all, c)
	}
	return all
}

func (h *history) judge(t *testing.T) {
	t.Helper()
	register := porcupine.Model{
		Init: func() any { return "none" },
		Step: func(state, in, out any) (bool, any) { return out == state, in.(swap).value },
	}
	byKey := make(map[string][]porcupine.Operation)
	for _, o := range h.all {
		byKey[o.Input.(swap).key] = append(byKey[o.Input.(swap).key], o)
	}
	for key, operations := range byKey {
		if !porcupine.CheckOperations(register, operations) {
			t.Errorf("the %d answers about key %s are not those of one server", len(operations), key)
		}
	}
}
