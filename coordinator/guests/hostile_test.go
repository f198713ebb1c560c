package guests_test

import (
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/guests"
	"github.com/pagurus-project/pagurus/migrate"
)

// The liar comes first in the alphabet. Each case is had with hosts whose agents are reached at the addresses in question, and with
// those that only say that they have them.
func lying(t *testing.T, f func(t *testing.T, all hosts, k *guests.Keeper)) {
	t.Helper()
	for name, unproven := range map[string]bool{"proven": false, "unproven": true} {
		t.Run(name, func(t *testing.T) {
			leading(t, func(all hosts, k *guests.Keeper) {
				for _, h := range all {
					h.set(func() { h.unproven = unproven })
				}
				f(t, all, k)
			})
		})
	}
}

const one = "10.0.0.9:1"

// Who says that he has another's address has no connection ended by that, whoever is silent.
func TestClaimedAddresses(t *testing.T) {
	for _, claimed := range []string{"host-a", "host-b", "host-c"} {
		for _, down := range []string{"host-a", "host-b", "host-c", "nobody"} {
			t.Run(claimed+" without "+down, func(t *testing.T) {
				lying(t, func(t *testing.T, all hosts, _ *guests.Keeper) {
					a, b, c, liar := all["host-a"], all["host-b"], all["host-c"], all["host-0"]
					liar.set(func() { liar.also = []string{all[claimed].address} })
					if h := all[down]; h != nil {
						h.set(func() { h.down = true })
					}
					b.moves("host-c", 7)
					a.set(func() { a.passes[one] = b.address })
					b.set(func() { b.passes[one] = c.address })
					c.set(func() { c.guests = []string{one} })
					<-time.After(long)
					if down == "host-a" || down == "host-c" {
						mustPass(t, a, map[string]string{one: b.address})
						mustPass(t, b, map[string]string{one: c.address})
					} else {
						mustPass(t, a, map[string]string{one: c.address})
					}
				})
			})
		}
	}
}

// Who says that he has a connection does not get it, though he has got another process from its host; nor does he keep it from
// following its own, whose last host is lost.
func TestClaimedConnections(t *testing.T) {
	lying(t, func(t *testing.T, all hosts, k *guests.Keeper) {
		a, b, c, liar := all["host-a"], all["host-b"], all["host-c"], all["host-0"]
		b.moves("host-0", 8)
		b.set(func() { b.down, b.guests = true, []string{one} })
		a.set(func() { a.passes[one] = b.address })
		liar.set(func() { liar.guests = []string{one} })
		<-time.After(long)
		mustPass(t, a, map[string]string{one: b.address})

		b.moves("host-c", 7)
		c.set(func() { c.guests = []string{one} })
		liar.set(func() { liar.passes["10.0.0.9:2"] = c.address })
		<-time.After(long)
		mustPass(t, a, map[string]string{one: c.address})
		if got, want := k.PassedOn("moved"), []migrate.PassedOn{{Host: "host-a", To: "host-c", Connections: 1}}; !slices.Equal(got, want) {
			t.Errorf("%v is told, not %v", got, want)
		}
		c.set(func() { c.guests = nil })
		<-time.After(long)
		mustPass(t, a, nil)
	})
}

// A connection outlives what the log remembers.
func TestForgottenMigration(t *testing.T) {
	lying(t, func(t *testing.T, all hosts, _ *guests.Keeper) {
		a, b, c := all["host-a"], all["host-b"], all["host-c"]
		a.set(func() { a.left = nil })
		c.set(func() { c.guests = []string{one} })
		b.set(func() { b.passes[one] = c.address })
		a.set(func() { a.passes[one] = b.address })
		<-time.After(long)
		mustPass(t, a, map[string]string{one: c.address})
		mustPass(t, b, nil)
		c.set(func() { c.guests = nil })
		<-time.After(long)
		mustPass(t, a, nil)
	})
}
