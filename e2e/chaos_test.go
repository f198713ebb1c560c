package e2e

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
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
	"not to host-a": unheardBy("host-a"), "not to host-b": unheardBy("host-b"), "not to host-c": unheardBy("host-c"),
}

// anyTime: half of the troubles come at a point of an agent, the others when chance says.
var anyTime = slices.Concat(instants, make([]instant, len(instants)))

// singly has each trouble come to each of them.
func singly(troubles ...string) (plots [][]blow) {
	for _, trouble := range troubles {
		for _, victim := range []string{source, destination, leader} {
			plots = append(plots, []blow{{trouble, victim}})
		}
	}
	return plots
}

// eachDaemon has it come to a follower, too.
func eachDaemon(troubles ...string) [][]blow {
	plots := singly(troubles...)
	for _, trouble := range troubles {
		plots = append(plots, []blow{{trouble, follower}})
	}
	return plots
}

func TestChaosKills(t *testing.T) {
	testenv.Long(t)
	chaos(t, anyTime, eachDaemon("kill -9"))
}

func TestChaosStops(t *testing.T) {
	testenv.Long(t)
	chaos(t, anyTime, append(eachDaemon("SIGSTOP"), []blow{{"cancel", leader}}))
}

// TestChaosLeader kills and stops each of them at the leader's points (package scheduler).
func TestChaosLeader(t *testing.T) {
	testenv.Long(t)
	var points []instant
	for _, point := range []string{
		"before-begin", "after-begin", "before-reserve", "after-reserve", "frozen", "prepared", "before-commit", "after-commit",
		"before-abort", "after-abort", "before-release", "before-running", "after-running", "before-end", "after-end", "before-forget",
	} {
		points = append(points, instant{point: point, held: leader})
	}
	chaos(t, points, eachDaemon("kill -9", "SIGSTOP"))
}

// TestChaosLinks has each host's link be well, slow or cut.
func TestChaosLinks(t *testing.T) {
	testenv.Long(t)
	plots := [][]blow{nil}
	for _, victim := range []string{source, destination, bystander} {
		for _, others := range plots {
			plots = append(plots, append(slices.Clip(others), blow{"link cut", victim}), append(slices.Clip(others), blow{"link slow", victim}))
		}
	}
	chaos(t, anyTime, plots[1:])
}

// TestChaosPartitions has what any host sends to any other be lost, or not.
func TestChaosPartitions(t *testing.T) {
	testenv.Long(t)
	plots := [][]blow{nil}
	for _, b := range []blow{
		{"not to host-b", source},
		{"not to host-c", source},
		{"not to host-a", destination},
		{"not to host-c", destination},
		{"not to host-a", bystander},
		{"not to host-b", bystander},
	} {
		for _, others := range plots {
			plots = append(plots, append(slices.Clip(others), b))
		}
	}
	chaos(t, anyTime, plots[1:])
}

// TestChaosSecondBlow kills and stops each of them when an agent has done what it has not noted, in a rollback, and in a recovery.
func TestChaosSecondBlow(t *testing.T) {
	testenv.Long(t)
	after := func(trouble, first, point, held string) instant {
		at := instants[slices.IndexFunc(instants, func(i instant) bool { return i.point == first })]
		return instant{point: point, held: held, after: &detour{at, trouble}}
	}
	chaos(t, []instant{
		{point: "announced", held: "host-b"},
		{point: "ran", held: "host-b"},
		{point: "disposed", held: "host-a"},
		after("cancel", "promised", "resuming", "host-a"), after("cancel", "promised", "resumed", "host-a"), after("cancel", "promised", "releasing", "host-b"),
		after("kill -9", "stopped", "recovered", "host-a"), after("kill -9", "promising", "recovered", "host-a"), after("kill -9", "promised", "recovered", "host-a"),
		after("kill -9", "built", "recovered", "host-b"), after("kill -9", "arriving", "recovered", "host-b"),
	}, eachDaemon("kill -9", "SIGSTOP"))
}

func TestChaosDisks(t *testing.T) {
	testenv.Long(t)
	smallDisks(t)
	chaos(t, anyTime, singly("disk full"))
}

// TestChaosPairs has two troubles come to two of them at once.
func TestChaosPairs(t *testing.T) {
	testenv.Long(t)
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
	chaos(t, anyTime, plots)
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

// unheardBy has what goes to one host be lost.
func unheardBy(peer string) func(f *fault, name, _ string) func() {
	return func(f *fault, name, _ string) func() {
		from, to := host(f.t, name), host(f.t, peer)
		return f.between(func() error { return from.SetReach(to, false) }, func() error { return from.SetReach(to, true) })
	}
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

// chaos runs migrations with these plots at these instants, and prints a table of what has come of them.
func chaos(t *testing.T, instants []instant, plots [][]blow) {
	results := table{}
	first, cases := cmp.Or(chaosSeed, uint64(time.Now().UnixMicro())), uint64(len(plots)*len(instants))
	tried, reached := make(map[string]int), make(map[string]bool) // by the point
	for seed := first; seed < first+uint64(chaosRuns); seed++ {
		// Seeds in a row go through all plots at all instants before any comes again. They last from 10 ms, which nobody notices, to
		// 5 s, when hosts count as dead.
		random, turn := rand.New(rand.NewPCG(seed, 0)), int(seed%cases*stride(cases)%cases)
		plot, at := plots[turn%len(plots)], instants[turn/len(plots)]
		after, lasts := time.Duration(random.IntN(400))*time.Millisecond, 10*time.Millisecond<<random.IntN(10)
		var said []string
		for _, b := range plot {
			said = append(said, b.trouble+": "+b.victim)
		}
		row, n := strings.Join(said, ", "), tally{}
		passed := t.Run(fmt.Sprintf("%d %s at %s for %v", seed, row, cmp.Or(at.String(), after.String()), lasts), func(t *testing.T) {
			countLeftovers(t, n)
			f, h := newFault(t, "", ""), &history{began: time.Now()}
			defer f.count(n)
			defer h.judge(t, n)
			clients := h.dial(f)
			f.clients = append(f.clients, clients...)
			mustServe(t, clients, func() {
				begun := func() {}
				switch at.held {
				case "":
					f.begin()
					<-time.After(after)
				case leader:
					begun = f.beginUntilLeaderAt(at.point)
				default:
					f.beginUntilAgentAt(at)
				}
				held := f.held != nil && f.isHeld() // if it was to be, an election has changed the story
				if tried[at.point]++; held || at.held == "" {
					reached[at.point] = true
				}
				if held || f.id == "" || !f.report().Settled {
					n[columnFaults] = len(plot)
				} else {
					n[columnMissed] = len(plot)
				}
				ends := f.strike(plot)
				f.letGo()
				<-time.After(lasts)
				for _, end := range ends {
					end()
				}
				begun()
				n[string(f.judge([]migrate.State{migrate.StateDone, migrate.StateAborted, migrate.StateRefused}))]++
			})
			f.end()
		})
		if results.add(row, n, passed); !passed {
			break // what it has left would fail the others
		}
	}
	results.print(t, columnRuns, columnFaults, columnMissed, "done", "aborted", "refused",
		columnLost, columnDuplicated, columnReset, columnLeftovers, columnHistories, columnFailed)
	for point, n := range tried {
		if n >= 4 && !reached[point] {
			t.Errorf("none of %d migrations has come to the point %s", n, point)
		}
	}
}

// stride is a step that leads to each of so many cases, and to those far apart first: the golden section, or the next number
// that has no divisor in common with theirs.
func stride(cases uint64) uint64 {
	for step := cases * 382 / 1000; ; step++ {
		if new(big.Int).GCD(nil, nil, big.NewInt(int64(step)), big.NewInt(int64(cases))).Int64() == 1 {
			return step
		}
	}
}

// beginUntilAgentAt returns when an agent is held, or an election, after the last trouble, has ended the migration.
func (f *fault) beginUntilAgentAt(at instant) {
	if at.after == nil {
		f.holdAt(at.held, at.point)
		f.begin(at.flags...)
	} else {
		f.beginUntilAgentAt(at.after.at)
		first := *f
		if f.holdAt(at.held, at.point); at.after.trouble == "cancel" {
			// The destination may reach its point before it has answered. The cancellation then waits for the held source.
			var answered atomic.Bool
			go func(wait func()) {
				wait()
				answered.Store(true)
			}(cancelled(f, "", ""))
			f.await("the cancellation to take effect", func() bool { return answered.Load() || f.isHeld() })
			first.letGo()
		} else {
			first.killDaemon(at.held, "agent")
		}
	}
	f.await("the migration to be held", func() bool {
		return f.isHeld() || f.report().Settled && os.Remove(f.hold) == nil
	})
}

// beginUntilLeaderAt returns when the leader is held; or nobody is, as another one has been elected before the point. The request that
// leads there may not be answered until somebody leads again: the result waits for that.
func (f *fault) beginUntilLeaderAt(point string) (answered func()) {
	request := []string{"move", fmt.Sprint(f.process.PID), "--from", "host-a", "--to", "host-b", "--detach"}
	if strings.HasSuffix(point, "abort") || point == "before-release" {
		// Where it matters most: the source has promised, and the next leader may commit.
		f.beginUntilAgentAt(instant{point: "promised", held: "host-a"})
		if f.report().State.Final() {
			f.letGo()
			return func() {}
		}
		agent := *f
		defer agent.letGo()
		f.held, request = nil, []string{"cancel", f.id}
	}
	name, daemon := f.whereIs(leader)
	f.holdDaemon(name, daemon, diskOf(f.t, name, daemon), point)
	var out, diagnostics bytes.Buffer
	c := f.command(request...)
	c.Stdout, c.Stderr = &out, &diagnostics
	answered = f.between(c.Start, func() error {
		err := c.Wait()
		if f.id != "" {
			return nil // to cancel may be too late
		}
		var r migrate.Report
		if json.Unmarshal(out.Bytes(), &r) != nil || r.ID == "" {
			return fmt.Errorf("migratectl %v: %w: %s", request, err, &diagnostics)
		}
		f.id = r.ID
		return nil
	})
	f.await("the leader to be held", func() bool {
		// Who is held meanwhile does not answer.
		if now := bed.Lab.Status(limit(f.t, 100*time.Millisecond)).Leader; now != "" && now != name && os.Remove(f.hold) == nil {
			f.held = nil
		}
		return f.held == nil || f.isHeld()
	})
	return answered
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
			o := porcupine.Operation{ClientId: id, Input: s, Call: int64(call), Output: strings.TrimSpace(before), Return: int64(time.Since(h.began))}
			if err != nil { // it may have been done, at any time since
				o.Output, o.Return = nil, math.MaxInt64
			}
			h.mu.Lock()
			defer h.mu.Unlock()
			h.all = append(h.all, o)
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

func (h *history) judge(t *testing.T, n tally) {
	t.Helper()
	register := porcupine.Model{
		Init: func() any { return "none" },
		Step: func(state, in, out any) (bool, any) { return out == nil || out == state, in.(swap).value },
	}
	byKey := make(map[string][]porcupine.Operation)
	for _, o := range h.all {
		byKey[o.Input.(swap).key] = append(byKey[o.Input.(swap).key], o)
	}
	for key, operations := range byKey {
		if !porcupine.CheckOperations(register, operations) {
			n[columnHistories] = 1
			t.Errorf("the %d answers about key %s are not those of one server", len(operations), key)
		}
	}
}
