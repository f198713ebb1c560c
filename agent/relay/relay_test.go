package relay

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestMain(m *testing.M) {
	if os.Getenv(agentVariable) != "" {
		os.Exit(playAgent())
	}
	goleak.VerifyTestMain(m)
}

// text is what flows through a stream in a test: nothing in it looks like anything else.
func text(seed uint64, n int) []byte {
	source := rand.NewChaCha8([32]byte{byte(seed)})
	b := make([]byte, n)
	_, _ = source.Read(b) // never fails
	return b
}

// retry is how long a process that cannot go on waits before it tries again.
const retry = 100 * time.Microsecond

// write has the process that moves write, as long as it does not stand still.
func (p *trip) write(b []byte) error {
	for len(b) > 0 {
		n := 0
		p.mu.Lock()
		err := control(p.moves, func(fd int) (err error) {
			n, err = unix.Write(fd, b[:min(len(b), 1+rand.IntN(20000))])
			return err
		})
		p.mu.Unlock()
		switch {
		case err == nil:
			b = b[n:]
		case errors.Is(err, unix.EAGAIN):
			<-time.After(retry)
		default:
			return err
		}
	}
	return nil
}

// read has it read to the end.
func (p *trip) read() (all []byte, err error) {
	b := make([]byte, 30000)
	for {
		n := 0
		p.mu.Lock()
		err := control(p.moves, func(fd int) (err error) {
			n, err = unix.Read(fd, b[:1+rand.IntN(len(b))])
			return err
		})
		p.mu.Unlock()
		switch {
		case err == nil && n == 0:
			return all, nil
		case err == nil:
			all = append(all, b[:n]...)
		case errors.Is(err, unix.EAGAIN):
			<-time.After(retry)
		default:
			return all, err
		}
	}
}

// leave closes what the process has.
func (p *trip) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = true
	p.moves.Close()
}

// stream writes all at one side and returns what arrives at the other one.
func (p *trip) stream(all []byte) (got []byte, err error) {
	wrote := make(chan error, 1)
	if p.input {
		go func() {
			_, err := p.stays.Write(all)
			wrote <- errors.Join(err, p.stays.Close())
		}()
		got, err = p.read()
		p.leave()
	} else {
		go func() {
			err := p.write(all)
			p.leave()
			wrote <- err
		}()
		got, err = io.ReadAll(p.stays)
		p.stays.Close()
	}
	return got, errors.Join(err, <-wrote)
}

// both calls f for streams in either direction.
func both(t *testing.T, f func(t *testing.T, input bool)) {
	for _, input := range []bool{false, true} {
		t.Run(map[bool]string{false: "output", true: "input"}[input], func(t *testing.T) { f(t, input) })
	}
}

// TestStream: every byte arrives once, in its place, whatever happens to connections, agents and the process
// meanwhile, and then the end.
func TestStream(t *testing.T) {
	const waiting = "what was in the pipe before"
	all := text(1, 4<<20)
	for name, happens := range map[string]func(p *trip, hosts []*testHost){
		"nothing":                     nil,
		"connections break":           func(p *trip, _ []*testHost) { p.home.interrupt() },
		"the agent at home restarts":  func(p *trip, _ []*testHost) { p.home.restart() },
		"the process's agent restart": func(p *trip, _ []*testHost) { p.at.restart() },
		"it moves on, and home": func(p *trip, hosts []*testHost) {
			others := slices.DeleteFunc(slices.Clone(hosts), func(h *testHost) bool { return h == p.at })
			p.move(others[rand.IntN(len(others))], rand.IntN(3) > 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			both(t, func(t *testing.T, input bool) {
				hosts := []*testHost{newTestHost(t, "host-a"), newTestHost(t, "host-b"), newTestHost(t, "host-c")}
				p := newTrip(t, input, hosts[0], hosts[1], waiting)
				done, stopped := make(chan struct{}), make(chan struct{})
				times := 0
				go func() {
					defer close(stopped)
					for happens != nil {
						select {
						case <-done:
							return
						case <-time.After(time.Millisecond):
							happens(p, hosts)
							times++
						}
					}
				}()
				got, err := p.stream(all)
				close(done)
				<-stopped
				want := append([]byte(waiting), all...)
				if err != nil || !bytes.Equal(got, want) {
					t.Errorf("%d bytes instead of %d, the first that differs is %d; %v", len(got), len(want), differ(got, want), err)
				}
				awaitNone(t, hosts...)
				t.Logf("it has happened %d times", times)
			})
		})
	}
}

func differ(a, b []byte) int {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return min(len(a), len(b))
}

// TestNobodyReads: who writes hears that the reader has gone, though he does not write.
func TestNobodyReads(t *testing.T) {
	both(t, func(t *testing.T, input bool) {
		a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
		p := newTrip(t, input, a, b, "")
		reads, writes := p.stays, p.moves
		if input {
			reads, writes = p.moves, p.stays
		}
		reads.Close()
		if err := awaitNoReader(t.Context(), writes); !errors.Is(err, errNoReader) {
			t.Error(err)
		}
		if _, err := writes.Write([]byte("x")); !errors.Is(err, unix.EPIPE) {
			t.Errorf("writing says %v", err)
		}
		writes.Close()
		awaitNone(t, a, b)
	})
}

// awaitNone waits until hosts have no streams any more.
func awaitNone(t *testing.T, hosts ...*testHost) {
	t.Helper()
	for _, h := range hosts {
		for {
			left, err := h.config.Journal.Streams()
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				t.Fatal(err)
			}
			if len(left) == 0 {
				break
			}
			select {
			case <-time.After(time.Millisecond):
			case <-t.Context().Done():
				t.Fatalf("%v are left", left)
			}
		}
	}
}

// TestNobodyIsThere holds up who writes when nobody reads, after as much as pipes hold.
func TestNobodyIsThere(t *testing.T) {
	both(t, func(t *testing.T, input bool) {
		a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
		p := newTrip(t, input, a, b, "")
		reads, writes := p.stays, p.moves
		if input {
			reads, writes = p.moves, p.stays
		}
		// The process's pipe, the other one, and a store on each side.
		const most = 4 * chunkBytes
		if err := writes.SetWriteDeadline(time.Now().Add(testenv.Timeout)); err != nil {
			t.Fatal(err)
		}
		wrote, err := writes.Write(make([]byte, most/4))
		if err != nil {
			t.Fatalf("only %d bytes were buffered: %v", wrote, err)
		}
		if err := writes.SetWriteDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		for err := error(nil); err == nil; {
			var n int
			n, err = writes.Write(make([]byte, 1000))
			wrote += n
		}
		if wrote > most {
			t.Errorf("%d bytes were taken though nobody reads", wrote)
		}
		writes.Close()
		if n, err := io.Copy(io.Discard, reads); err != nil || int(n) != wrote {
			t.Errorf("%d bytes arrive of %d, %v", n, wrote, err)
		}
		reads.Close()
		awaitNone(t, a, b)
	})
}

// TestSlowReader: a connection that breaks while the reader takes his time is made again, and nothing is lost.
func TestSlowReader(t *testing.T) {
	both(t, func(t *testing.T, input bool) {
		a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
		p := newTrip(t, input, a, b, "")
		reads, writes := p.stays, p.moves
		if input {
			reads, writes = p.moves, p.stays
		}
		all := text(3, 1<<20)
		wrote := make(chan error, 1)
		if err := control(reads, func(fd int) error { // little goes into it
			_, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, os.Getpagesize())
			return err
		}); err != nil {
			t.Fatal(err)
		}
		go func() {
			_, err := writes.Write(all)
			wrote <- errors.Join(err, writes.Close())
		}()
		for len(contentOf(t, reads)) == 0 {
			<-time.After(time.Millisecond)
		}
		a.interrupt()
		for !a.connected() {
			<-time.After(time.Millisecond)
		}
		got, err := io.ReadAll(reads)
		if err = errors.Join(err, <-wrote, reads.Close()); err != nil || !bytes.Equal(got, all) {
			t.Errorf("%d bytes of %d arrive, %v", len(got), len(all), err)
		}
		awaitNone(t, a, b)
	})
}

// TestTakenAgain: what cannot be taken from the copy of a process at present is taken when it is tried again.
func TestTakenAgain(t *testing.T) {
	both(t, func(t *testing.T, input bool) {
		a := newTestHost(t, "host-a")
		r, w := newPipeOf(t)
		ours := map[bool]*os.File{false: w, true: r}[input]
		if _, err := a.Leave("m", os.Getpid(), number(t, ours), input); err != nil {
			t.Fatal(err)
		}
		journal := a.Host.config.Journal
		a.Host.config.Journal = fullJournal{journal}
		if err := a.Commit("m"); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("with a full disk: %v", err)
		}
		a.Host.config.Journal = journal
		if err := a.Commit("m"); err != nil || len(a.Undecided()) > 0 || len(a.List()) != 1 {
			t.Errorf("%v; undecided are %v, relayed %v", err, a.Undecided(), a.List())
		}
		a.forgetAll()
		r.Close()
		w.Close()
	})
}

// A fullJournal has no room for anything new.
type fullJournal struct{ Journal }

func (fullJournal) WriteStream(string, any) error { return unix.ENOSPC }

// TestKilledAtTheEnd: who reads comes to the end of a stream although the agent has died just when it had noted that end.
func TestKilledAtTheEnd(t *testing.T) {
	a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
	died := make(chan struct{})
	b.Host.config.Journal = fatalJournal{b.config.Journal, died}
	p := newTrip(t, true, a, b, "")
	defer p.moves.Close()
	p.stays.Close()
	<-died
	b.restart()
	_ = p.moves.SetReadDeadline(time.Now().Add(testenv.Timeout))
	if _, err := io.ReadAll(p.moves); err != nil {
		t.Error(err)
	}
	awaitNone(t, a, b)
}

// A fatalJournal does not return to who has noted the end of a stream in it.
type fatalJournal struct {
	Journal
	died chan<- struct{}
}

func (j fatalJournal) WriteStream(name string, content any) error {
	err := j.Journal.WriteStream(name, content)
	if content.(*record).Phase == phaseOver {
		close(j.died)
		runtime.Goexit()
	}
	return err
}

// TestUndecided: what is prepared can be undone, and touches neither pipe, also by the next agent.
func TestUndecided(t *testing.T) {
	both(t, func(t *testing.T, input bool) {
		for _, restart := range []bool{false, true} {
			a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
			r, w := newPipeOf(t)
			if _, err := w.WriteString("waits"); err != nil {
				t.Fatal(err)
			}
			ours := map[bool]*os.File{false: w, true: r}[input]
			relay, err := a.Leave("m", os.Getpid(), number(t, ours), input)
			if err != nil {
				t.Fatal(err)
			}
			theirR, theirW := newPipeOf(t)
			if err := b.Enter("m", *relay, number(t, map[bool]*os.File{false: theirR, true: theirW}[input])); err != nil {
				t.Fatal(err)
			}
			if restart {
				a.restart()
				b.restart()
			}
			if got := fmt.Sprint(a.Undecided(), b.Undecided()); got != "[m] [m]" {
				t.Errorf("undecided are %s", got)
			}
			a.Abort("m")
			b.Abort("m")
			awaitNone(t, a, b)
			w.Close()
			if got, err := io.ReadAll(r); err != nil || string(got) != "waits" {
				t.Errorf("%q, %v", got, err)
			}
			for _, f := range []*os.File{r, theirR, theirW} {
				f.Close()
			}
		}
	})
}

// TestUnknown: a stream that the other host has forgotten ends.
func TestUnknown(t *testing.T) {
	a, b := newTestHost(t, "host-a"), newTestHost(t, "host-b")
	p := newTrip(t, true, a, b, "")
	a.forgetAll()
	if got, err := p.read(); err != nil || len(got) > 0 {
		t.Errorf("%q, %v", got, err)
	}
	p.leave()
	if _, err := p.stays.WriteString("x"); !errors.Is(err, unix.EPIPE) {
		t.Error(err)
	}
	p.stays.Close()
	awaitNone(t, b)
}

func (h *testHost) forgetAll() {
	for _, s := range maps.Clone(h.streams) {
		h.claim(s, func(*stream) bool { return true }, func() {
			s.stop()
			s.finish()
		})
	}
}

// Of two migrations that bring the same stream at once, one has it.
func TestEnteredTwice(t *testing.T) {
	h, second := newTestHost(t, "b"), make(chan error, 1)
	_, w := newPipeOf(t)
	relay, end := image.Relay{ID: "SAME", Host: "a", Address: "nowhere", Input: true}, number(t, w)
	first := h.enter(record{Relay: relay, Undecided: "first"}, func(s *stream) error {
		go func() { second <- h.Enter("second", relay, end) }()
		select { // it has time to overtake
		case err := <-second:
			second <- err
		case <-time.After(100 * time.Millisecond):
		}
		return s.open(end)
	})
	defer h.Abort("first")
	defer h.Abort("second")
	if err := <-second; first != nil || err == nil {
		t.Errorf("the first: %v, the second: %v", first, err)
	}
}
