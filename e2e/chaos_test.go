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
	chaosRuns = 5
	chaosSeed = uint64(1)
)

// A blow is a trouble that comes to one of those who take part.
type blow struct{ trouble, victim string }

// troubles do something to a daemon of a host, and return how that ends.
var troubles = map[string]func(f *fault, host, daemon string) (end func()){
	"kill -9": killed, "SIGSTOP": stopped, "cancel": cancelled, "link cut": cutOff, "link slow": slowed, "disk full": filled,
}

// singly has each trouble come to each of them.
func singly(troubles ...string) (plots [][]blow) {
	for _, trouble := range troubles {
		for _, victim := range []string{source, destination, leader} {
			plots = append(plots, []blow{{trouble, victim}})
		}
	}
	return plots
}

func TestChaosKills(t *testing.T) { chaos(t, append(singly("kill -9"), []blow{{"kill -9", follower}})) }

func TestChaosStops(t *testing.T) {
	chaos(t, append(singly("SIGSTOP"), []blow{{"SIGSTOP", follower}}, []blow{{"cancel", leader}}))
}

// TestChaosLinks has each host's link be well, slow or cut.
func TestChaosLinks(t *testing.T) {
	plots := [][]blow{nil}
	for _, victim := range []string{source, destination, bystander} {
		for _, others := range plots {
			plots = append(plots, append(slices.Clip(others), blow{"link cut", victim}), append(slices.Clip(others), blow{"link slow", victim}))
		}
	}
	chaos(t, plots[1:])
}

func TestChaosDisks(t *testing.T) {
	smallDisks(t)
	chaos(t, singly("disk full"))
}

// TestChaosPairs has two troubles come to two of them at once.
func TestChaosPairs(t *testing.T) {
	smallDisks(t)
	var plots [][]blow
	all := append(singly("kill -9", "SIGSTOP", "link cut"), singly("disk full")[:2]...)
	for i, one := range all {
		for _, other := range all[:i] {
			if one[0].victim != other[0].victim && (one[0].trouble != "link cut" || other[0].trouble != "link cut") {
				plots = append(plots, []blow{one[0], other[0]}) // who is killed comes last: he is waited for
			}
		}
	}
	chaos(t, plots)
}

func killed(f *fault, name, daemon string) func() {
	back := f.killDaemon(name, daemon)
	return func() { f.await("the "+daemon+" of "+name+" to be back", back) }
}

func stopped(f *fault, name, daemon string) func() {
	d := host(f.t, name).Daemon(daemon)
	if f.held != nil && f.held.Log() == d.Log() {
		f.held = nil // it stands still already, and goes on doing so
	}
	send := func(signal unix.Signal) error { return d.Signal(context.WithoutCancel(f.ctx), signal) }
	return f.between(func() error { return send(unix.SIGSTOP) }, func() error { return send(unix.SIGCONT) })
}

func cancelled(f *fault, _, _ string) func() {
	c := f.command("cancel", f.id)
	return f.between(c.Start, func() error {
		_ = c.Wait() // it may be too late
		return nil
	})
}

func cutOff(f *fault, name, _ string) func() {
	h := host(f.t, name)
	return f.between(func() error { return h.SetLink(false) }, func() error { return h.SetLink(true) })
}

func slowed(f *fault, name, _ string) func() {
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

// chaos runs migrations with these plots, and prints a table of what has come of them.
func chaos(t *testing.T, plots [][]blow) {
	table := make(map[string]map[migrate.State]int)
	first := cmp.Or(chaosSeed, uint64(time.Now().UnixMicro()))
	for seed := first; seed < first+uint64(chaosRuns); seed++ {
		// Half of them come at a named point, the others at any time. Seeds in a row go through all plots at all of these before
		// any comes again. They last from 10 ms, which nobody notices, to 5 s, when hosts count as dead.
		const prime = 101
		random, turn := rand.New(rand.NewPCG(seed, 0)), int(seed*prime%uint64(len(plots)*2*len(instants)))
		plot, at := plots[turn%len(plots)], instant{point: fmt.Sprint(time.Duration(random.IntN(400)) * time.Millisecond)}
		if n := turn / len(plots); n < len(instants) {
			at = instants[n]
		}
		lasts := 10 * time.Millisecond << random.IntN(10)
		var said []string
		for _, b := range plot {
			said = append(said, b.trouble+": "+b.victim)
		}
		row := strings.Join(said, ", ")
		var outcome migrate.State
		passed := t.Run(fmt.Sprintf("%d %s at %s for %v", seed, row, at.point, lasts), func(t *testing.T) {
			f, h := newFault(t, at.held, at.point), &history{began: time.Now()}
			clients := h.dial(f)
			f.begin(at.flags...)
			mustServe(t, clients, func() {
				if after, err := time.ParseDuration(at.point); err == nil {
					<-time.After(after)
				} else {
					f.await("the migration to be held", func() bool { // or an election, after the last trouble, has ended it
						return f.isHeld() || f.report().State.Final() && os.Remove(f.hold) == nil
					})
				}
				ends := f.strike(plot)
				f.letGo()
				<-time.After(lasts)
				for _, end := range ends {
					end()
				}
				outcome = f.judge([]migrate.State{migrate.StateDone, migrate.StateAborted, migrate.StateRefused})
			})
			f.clients = append(f.clients, clients...)
			f.end()
			h.judge(t)
		})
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
	fmt.Fprintln(w, "faults\tdone\taborted\trefused\tfailed (lost, twice, reset, left over)")
	for _, row := range slices.Sorted(maps.Keys(table)) {
		n := table[row]
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\n", row, n[migrate.StateDone], n[migrate.StateAborted], n[migrate.StateRefused], n[""])
	}
	_ = w.Flush() // into memory
	fmt.Fprint(os.Stdout, text.String())
}

// strike returns how the troubles end.
func (f *fault) strike(plot []blow) (ends []func()) {
	var victims [][2]string
	for _, b := range plot { // while all answer
		host, daemon := f.whereIs(b.victim)
		victims = append(victims, [2]string{host, daemon})
	}
	for i, b := range plot {
		ends = append(ends, troubles[b.trouble](f, victims[i][0], victims[i][1]))
	}
	return ends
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
