package network

import (
	"errors"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedAddresses(t *testing.T) {
	compat.Gate{
		Files:  "journal/*/" + addressFileName,
		Check:  compat.CheckJSON[addressFile],
		Breaks: []compat.Break{compat.Dropped},
	}.Run(t)
}

// An announcer counts announcements.
type announcer struct {
	Devices
	times int
}

func (*announcer) Put(netip.Prefix) (bool, error)     { return true, nil }
func (*announcer) Remove(netip.Addr) error            { return nil }
func (*announcer) Silence(string, []netip.Addr) error { return nil }

func (a *announcer) Announce(netip.Prefix) error {
	a.times++
	return nil
}

// An address that has arrived is announced several times, unless it leaves or is suppressed.
func TestAnnouncedAgain(t *testing.T) {
	p := []netip.Prefix{netip.MustParsePrefix("10.0.0.100/24")}
	for name, c := range map[string]struct {
		then func(*Addresses) error
		want int
	}{
		"stays":      {func(*Addresses) error { return nil }, 1 + len(announcePauses)},
		"leaves":     {func(a *Addresses) error { return a.Depart(2, p) }, 1},
		"suppressed": {func(a *Addresses) error { return a.Suppress("m1", p) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				j, unlock, err := journal.Open(t.TempDir())
				if err != nil {
					t.Fatal(err)
				}
				defer unlock()
				d, devices := daemon.New("host-a", daemon.Timing{}, slog.New(slog.DiscardHandler)), new(announcer)
				a, err := OpenAddresses(d, devices, j)
				if err != nil {
					t.Fatal(err)
				}
				added, err := a.Arrive(1, p)
				a.Announce(added)
				if err := errors.Join(err, c.then(a)); err != nil {
					t.Fatal(err)
				}
				if d.Tasks.Wait(); devices.times != c.want {
					t.Errorf("it was announced %d times, not %d", devices.times, c.want)
				}
			})
		})
	}
}
