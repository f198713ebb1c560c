package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/session"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// setAddresses tells the agent all addresses; what it could not do is an error too.
func (h *host) setAddresses(index uint64, prefixes ...string) error {
	resp, err := h.orders.SetAddresses(h.cluster.t.Context(), &migratev1.SetAddressesRequest{Index: index, Prefixes: prefixes})
	for _, f := range resp.GetFailures() {
		err = errors.Join(err, fmt.Errorf("%s: %s", f.GetAddress(), f.GetReason()))
	}
	return err
}

// mustHave checks what the machine has, and what was announced since the last call.
func (h *host) mustHave(announced []string, has ...string) {
	t := h.cluster.t
	t.Helper()
	list := func(texts []string) []netip.Addr {
		var all []netip.Addr
		for _, text := range texts {
			all = append(all, netip.MustParseAddr(text))
		}
		return all
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range list(has) {
		if !h.addresses[a] {
			t.Errorf("it does not have %s", a)
		}
	}
	if len(h.addresses) != len(has) {
		t.Errorf("it has %v, not %v", h.addresses, has)
	}
	if !slices.Equal(h.announced, list(announced)) {
		t.Errorf("announced are %v, not %v", h.announced, announced)
	}
	h.announced = nil
}

func TestServiceAddresses(t *testing.T) {
	const first, second = "10.0.0.100/24", "10.0.0.101/24"
	c := newCluster(t)
	h := c.a
	for prefix, want := range map[string]codes.Code{first: codes.OK, "10.0.0.100/16": codes.FailedPrecondition, "here": codes.InvalidArgument} {
		if _, err := h.orders.CheckAddress(t.Context(), &migratev1.CheckAddressRequest{Prefix: prefix}); status.Code(err) != want {
			t.Errorf("%s: %v", prefix, err)
		}
	}
	if err := h.setAddresses(1, "here"); status.Code(err) != codes.InvalidArgument {
		t.Error(err)
	}
	if err := h.setAddresses(2, first, second); err != nil {
		t.Fatal(err)
	}
	h.mustHave([]string{"10.0.0.100", "10.0.0.101"}, "10.0.0.100", "10.0.0.101")
	if err := h.setAddresses(2, first, second); err != nil {
		t.Fatal(err)
	}
	h.mustHave(nil, "10.0.0.100", "10.0.0.101")
	// A leader of before has not heard what the next one has said.
	if err := h.setAddresses(1); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a word of before: %v", err)
	}
	h.mustHave(nil, "10.0.0.100", "10.0.0.101")

	// What it has been given can be given to it again; what it has for itself cannot.
	h.mu.Lock()
	h.addresses[netip.MustParseAddr("10.0.0.1")] = true
	h.mu.Unlock()
	for prefix, want := range map[string]codes.Code{first: codes.OK, "10.0.0.1/24": codes.FailedPrecondition} {
		if _, err := h.orders.CheckAddress(t.Context(), &migratev1.CheckAddressRequest{Prefix: prefix}); status.Code(err) != want {
			t.Errorf("%s: %v", prefix, err)
		}
	}

	// They outlive the agent, and the next one knows which are of the service.
	h.kill()
	clear(h.known)
	h.start()
	if err := h.setAddresses(1); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a word of before: %v", err)
	}
	h.failing["remove 10.0.0.100"] = 1
	if err := h.setAddresses(3, second); err == nil || err.Error() != "10.0.0.100: remove 10.0.0.100 fails" {
		t.Errorf("what cannot be taken off: %v", err)
	}
	h.mustHave([]string{"10.0.0.101"}, "10.0.0.1", "10.0.0.100", "10.0.0.101") // the new agent says it once more
	h.kill()
	clear(h.known)
	h.start()
	if err := h.setAddresses(3, second); err != nil {
		t.Fatal(err)
	}
	h.mustHave([]string{"10.0.0.101"}, "10.0.0.1", "10.0.0.101")
	// What could not be put on at first is announced when it is.
	h.failing["put 10.0.0.100"] = 1
	if err := h.setAddresses(3, first, second); err == nil || err.Error() != "10.0.0.100: put 10.0.0.100 fails" {
		t.Errorf("what cannot be put on: %v", err)
	}
	h.mustHave(nil, "10.0.0.1", "10.0.0.101")
	if err := h.setAddresses(3, first, second); err != nil {
		t.Fatal(err)
	}
	h.mustHave([]string{"10.0.0.100"}, "10.0.0.1", "10.0.0.100", "10.0.0.101")
	if err := h.setAddresses(3); err != nil {
		t.Fatal(err)
	}
	h.mustHave(nil, "10.0.0.1")
	if files, err := filepath.Glob(filepath.Join(h.dir, "addresses*")); err != nil || len(files) != 1 {
		t.Errorf("left in the journal: %v, %v", files, err)
	}
	// It remembers what it was told last, also when it has none.
	h.kill()
	h.start()
	if err := h.setAddresses(2, first); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a word of before: %v", err)
	}
	h.mustHave(nil, "10.0.0.1")
}

// A host that knows nothing, as after a boot, takes no address by a list that the log has left behind.
func TestOldListAfterBoot(t *testing.T) {
	const first, second = "10.0.0.100/24", "10.0.0.101/24"
	c := newCluster(t)
	c.log.mu.Lock()
	c.log.index = 7
	c.log.mu.Unlock()
	for _, h := range []*host{c.a, c.b} {
		if h == c.b { // nor has it learnt anything by a list that is empty
			if err := h.setAddresses(5); err != nil {
				t.Fatal(err)
			}
		}
		if err := h.setAddresses(6, first); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("a word of before: %v", err)
		}
		h.mustHave(nil)
		if err := h.setAddresses(7, second); err != nil {
			t.Fatal(err)
		}
		h.mustHave([]string{"10.0.0.101"}, "10.0.0.101")
	}
}

// An agent that cannot ask a coordinator takes no new address, but gives up what it is told to.
func TestListWithoutAnswer(t *testing.T) {
	c := newCluster(t)
	if err := c.a.setAddresses(1, "10.0.0.100/24"); err != nil {
		t.Fatal(err)
	}
	c.a.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
	c.a.kill()
	clear(c.a.known)
	c.log.mu.Lock()
	c.log.down = true
	c.log.mu.Unlock()
	c.a.start()
	ctx, cancel := context.WithCancel(t.Context())
	var listing sync.WaitGroup
	listing.Go(func() {
		_, _ = c.a.orders.SetAddresses(ctx, &migratev1.SetAddressesRequest{Index: 2, Prefixes: []string{"10.0.0.101/24"}})
	})
	c.log.awaitQuestions(t, 2)
	c.a.mustHave(nil)
	cancel()
	listing.Wait()
}

// An address that goes along with a process comes with that, and not by a list.
func TestMovingAddress(t *testing.T) {
	moving := []string{"10.0.0.100/24"}
	h := newCluster(t).a
	list := func() {
		t.Helper()
		if _, err := h.orders.SetAddresses(t.Context(), &migratev1.SetAddressesRequest{Index: 1, Prefixes: moving, Moving: moving}); err != nil {
			t.Fatal(err)
		}
	}
	list()
	h.mustHave(nil)
	if err := h.setAddresses(1, moving...); err != nil {
		t.Fatal(err)
	}
	list()
	h.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
}

// An address goes along with a process: from the freeze on the source's host is
// silent about it, and whoever runs the process has it, and nobody else.
func TestAddressGoesAlong(t *testing.T) {
	const text, index = "10.0.0.100/24", 7
	a := netip.MustParseAddr("10.0.0.100")
	begin := func(t *testing.T) *move {
		t.Helper()
		c := newCluster(t)
		if err := c.a.setAddresses(index, text); err != nil {
			t.Fatal(err)
		}
		m := c.newMove("m1")
		m.addresses = []string{text}
		c.a.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		return m
	}
	promised := func(t *testing.T) *move {
		t.Helper()
		m := begin(t)
		m.reserve()
		m.start()
		m.awaitPrepared()
		m.awaitPromised()
		m.a.mustBeSilent(m.id, a)
		m.b.mustHave(nil)
		return m
	}
	// where makes sure that one has it, and that none is silent about it.
	where := func(m *move, h, other *host) {
		m.t.Helper()
		h.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		other.mustHave(nil)
		m.a.mustBeSilent(m.id)
		m.b.mustBeSilent(m.id)
		// Who has said so last knows better than a list of before.
		if err := h.setAddresses(index - 1); status.Code(err) != codes.FailedPrecondition {
			m.t.Errorf("%s takes a list of before: %v", h.name, err)
		}
	}
	forgotten := func(h *host) { // by the neighbours
		h.mu.Lock()
		clear(h.known)
		h.mu.Unlock()
	}
	unwritable := func(t *testing.T, h *host) (inTheWay string) {
		inTheWay = filepath.Join(h.dir, "addresses.json"+atomicfile.PartialSuffix)
		if err := os.MkdirAll(filepath.Join(inTheWay, "of", "writing"), 0o700); err != nil {
			t.Fatal(err)
		}
		return inTheWay
	}
	commitWithin := func(m *move, limit time.Duration) (*migratev1.DecideResponse, error) {
		ctx, cancel := context.WithTimeout(m.t.Context(), limit)
		defer cancel()
		return m.b.orders.Decide(ctx, &migratev1.DecideRequest{Ref: m.ref, Decision: migratev1.Decision_DECISION_COMMIT, AddressesIndex: m.index})
	}
	t.Run("done", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		m.commit()
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.a.mustBeSilent(m.id, a)
		m.dispose()
		m.mustRunAt(m.b)
		m.b.mustHave(nil, "10.0.0.100")
		m.a.mustHave(nil)
		m.a.mustBeSilent(m.id)
		// A list on its way since before the decision gives it to neither.
		if err := m.a.setAddresses(index, text); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("the source takes a list of before: %v", err)
		}
		if err := m.b.setAddresses(index); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("the destination takes a list of before: %v", err)
		}
		m.a.mustHave(nil)
		m.b.mustHave(nil, "10.0.0.100")
		m.forget()
		if err := m.b.setAddresses(index+1, text); err != nil {
			t.Error(err)
		}
		m.b.mustHave(nil, "10.0.0.100")
	})
	t.Run("a list is faster", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		if err := m.b.setAddresses(index+1, text); err != nil {
			t.Fatal(err)
		}
		m.b.mustHave(nil, "10.0.0.100") // the process does not run yet
		m.commit()
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.dispose()
		m.forget()
	})
	t.Run("it cannot be noted at first", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		inTheWay := unwritable(t, m.b)
		if resp, err := commitWithin(m, 200*time.Millisecond); err == nil {
			t.Errorf("without its address: %v", resp)
		}
		if err := os.RemoveAll(inTheWay); err != nil {
			t.Fatal(err)
		}
		m.commit()
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.dispose()
		m.forget()
	})
	t.Run("it is noted already, and nothing else can be", func(t *testing.T) {
		m := promised(t)
		if err := m.b.setAddresses(index+1, text); err != nil {
			t.Fatal(err)
		}
		unwritable(t, m.b)
		m.index = index + 2
		if _, err := commitWithin(m, time.Minute); err != nil {
			t.Fatal(err)
		}
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.dispose()
		m.forget()
	})
	t.Run("it cannot be put on at first", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		m.b.failing["put 10.0.0.100"] = session.AddAttempts - 1
		m.commit()
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.dispose()
		m.forget()
	})
	t.Run("it cannot be put on for long", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		m.b.failing["put 10.0.0.100"] = session.AddAttempts
		m.commit()
		m.b.mustHave(nil)
		if err := m.b.setAddresses(index+1, text); err != nil {
			t.Fatal(err)
		}
		m.b.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.dispose()
		m.forget()
	})
	t.Run("aborted", func(t *testing.T) {
		m := promised(t)
		forgotten(m.a)
		m.index = index + 1
		m.abort()
		m.mustRunAt(m.a)
		where(m, m.a, m.b)
		m.forget()
	})
	t.Run("turned round: it is back before the packets that were held", func(t *testing.T) {
		m := promised(t)
		if err := m.a.setAddresses(index + 1); err != nil { // as after a COMMIT
			t.Fatal(err)
		}
		g := m.a.gate("resume")
		m.index = index + 2
		var aborting sync.WaitGroup
		aborting.Go(m.abort)
		g.reach(t)
		m.a.mustHave(nil, "10.0.0.100")
		m.a.mustBeSilent(m.id, a)
		close(g.open)
		aborting.Wait()
		where(m, m.a, m.b)
		m.forget()
	})
	t.Run("the silence does not wait for all to be tidy", func(t *testing.T) {
		m := promised(t)
		m.a.failing["resume"], m.index = 1, index+1
		first := m.a.gate("resume")
		var aborting sync.WaitGroup
		aborting.Go(m.abort)
		first.reach(t)
		second := m.a.gate("resume")
		close(first.open)
		second.reach(t)
		m.a.mustBeSilent(m.id)
		if err := m.a.setAddresses(index + 2); err != nil { // an operator gives it to another host
			t.Error(err)
		}
		close(second.open)
		aborting.Wait()
		m.a.mustHave(nil)
		m.forget()
	})
	t.Run("stopped twice, and the first silence has not ended well", func(t *testing.T) {
		m := begin(t)
		m.a.mu.Lock()
		m.a.twice, m.a.failing["speak m1"] = true, 1
		m.a.mu.Unlock()
		m.reserve()
		m.start()
		if got := m.awaitEnded(m.a).GetReason(); got != "speak m1 fails" {
			t.Errorf("ended with %q", got)
		}
		m.abort()
		m.a.mustBeSilent(m.id)
		m.forget()
	})
	t.Run("given up", func(t *testing.T) {
		m := begin(t)
		m.a.failing["promise"] = 1
		forgotten(m.a)
		m.reserve()
		m.start()
		m.awaitEnded(m.a)
		m.abort()
		where(m, m.a, m.b)
		m.forget()
	})
	t.Run("not silenced", func(t *testing.T) {
		m := begin(t)
		m.a.failing["silence m1"] = 1
		forgotten(m.a)
		m.reserve()
		m.start()
		if got := m.awaitEnded(m.a).GetReason(); got != "silence m1 fails" {
			t.Errorf("ended with %q", got)
		}
		m.abort()
		where(m, m.a, m.b)
		m.forget()
	})
	t.Run("never ran", func(t *testing.T) {
		m := promised(t)
		m.b.mu.Lock()
		delete(m.b.processes, pid) // killed by somebody
		m.b.mu.Unlock()
		m.index = index + 1
		m.decide(m.b, migratev1.Decision_DECISION_COMMIT, migratev1.Outcome_OUTCOME_NEVER_RAN)
		m.b.mustHave(nil)
		forgotten(m.a)
		m.index = index + 2
		m.decide(m.a, migratev1.Decision_DECISION_ABORT, migratev1.Outcome_OUTCOME_RESUMED)
		where(m, m.a, m.b)
		m.forget()
	})
	t.Run("fenced", func(t *testing.T) {
		m := promised(t)
		m.b.failing["commit"] = 1 << 30
		m.index = index + 1
		m.log.hold("m1", migratev1.Decision_DECISION_COMMIT)
		m.awaitPrepared()
		// The source's host has heard of the COMMIT by a list.
		if err := m.a.setAddresses(index + 1); err != nil {
			t.Fatal(err)
		}
		m.a.mustHave(nil)
		m.index = index + 2
		m.abort()
		m.mustRunAt(m.a)
		m.a.mustHave([]string{"10.0.0.100"}, "10.0.0.100")
		m.a.mustBeSilent(m.id)
		m.b.mu.Lock()
		m.b.announced = nil // it may have been there
		m.b.mu.Unlock()
		m.b.mustHave(nil)
		m.forget()
	})
	t.Run("fenced, and the destination's agent was lost", func(t *testing.T) {
		m := promised(t)
		g := m.b.gate("commit")
		m.index = index + 1
		m.log.hold("m1", migratev1.Decision_DECISION_COMMIT)
		m.awaitPrepared()
		g.reach(t) // the address is there by now
		m.b.mustHave(nil, "10.0.0.100")
		m.b.killAt(g)
		m.log.hold("m1", migratev1.Decision_DECISION_ABORT)
		m.b.start()
		m.index = index + 2
		m.abort()
		m.mustRunAt(m.a)
		m.a.mustHave(nil, "10.0.0.100")
		m.b.mustHave(nil)
		m.a.mustBeSilent(m.id)
		m.forget()
	})
	t.Run("stopped twice", func(t *testing.T) {
		m := begin(t)
		m.a.mu.Lock()
		m.a.twice = true
		m.a.mu.Unlock()
		again := m.a.gate("freeze again")
		m.reserve()
		m.start()
		again.reach(t)
		m.awaitFrom(m.a, "that it runs again", func(r *migratev1.ReportRequest) bool { return r.GetProgress().GetRound() == 7 })
		close(again.open)
		m.awaitPrepared()
		m.awaitPromised()
		m.a.mustBeSilent(m.id, a)
		m.index = index + 1
		m.commit()
		m.dispose()
		where(m, m.b, m.a)
		m.forget()
	})
	t.Run("cannot be taken off at first", func(t *testing.T) {
		m := promised(t)
		m.index = index + 1
		m.commit()
		m.a.failing["remove 10.0.0.100"], m.a.failing["speak m1"] = 2, 2
		m.dispose()
		where(m, m.b, m.a)
		m.forget()
	})
	for _, decision := range []migratev1.Decision{migratev1.Decision_DECISION_COMMIT, migratev1.Decision_DECISION_ABORT} {
		t.Run("the source's agent was lost, "+decision.String(), func(t *testing.T) {
			m := promised(t)
			m.a.kill()
			forgotten(m.a)
			m.a.start()
			// It is undecided who has it: nothing is announced.
			if err := m.a.setAddresses(index, text); err != nil {
				t.Fatal(err)
			}
			m.a.mustHave(nil, "10.0.0.100")
			m.a.mustBeSilent(m.id, a)
			m.index = index + 1
			if decision == migratev1.Decision_DECISION_ABORT {
				m.abort()
				where(m, m.a, m.b)
			} else {
				m.commit()
				m.dispose()
				where(m, m.b, m.a)
			}
			m.forget()
		})
	}
	t.Run("the destination's agent was lost", func(t *testing.T) {
		m := promised(t)
		m.b.kill()
		m.b.start()
		m.index = index + 1
		m.commit()
		m.dispose()
		where(m, m.b, m.a)
		m.forget()
	})
	t.Run("not in that network", func(t *testing.T) {
		m := begin(t)
		m.addresses = []string{"10.0.0.100/16"}
		for _, checkOnly := range []bool{true, false} {
			req := m.reserveRequest()
			req.CheckOnly = checkOnly
			resp, err := m.b.orders.Reserve(t.Context(), req)
			if err != nil || len(resp.GetBlockers()) != 1 || resp.GetBlockers()[0].GetCode() != "address-missing" {
				t.Errorf("%v, %v", resp, err)
			}
		}
		m.mustBeClean()
	})
}

// mustBeSilent checks what the machine is silent about under a name.
func (h *host) mustBeSilent(name string, about ...netip.Addr) {
	h.cluster.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Equal(h.silent[name], about) {
		h.cluster.t.Errorf("%s is silent about %v, not %v", h.name, h.silent[name], about)
	}
}
