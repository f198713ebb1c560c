package pageserver_test

import (
	"errors"
	"net"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/pageserver/pagetest"
)

// laneRounds returns a function that runs one round over a lane for each link.
func laneRounds(t *testing.T, from, to *pagetest.Memory, links ...pagetest.Link) func(pageserver.RoundSpec) (pageserver.RoundStats, error) {
	t.Helper()
	var near, far []net.Conn
	for _, link := range links {
		a, b := pagetest.Pair(link, pagetest.Link{})
		near, far = append(near, a), append(far, b)
	}
	closeAll := func() {
		for _, conn := range slices.Concat(near, far) {
			conn.Close()
		}
	}
	t.Cleanup(closeAll)
	senders, receivers := pageserver.NewLaneSenders(near, from, pageserver.None), pageserver.NewLaneReceivers(far, to)
	return func(spec pageserver.RoundSpec) (pageserver.RoundStats, error) {
		var group errgroup.Group
		group.Go(func() error {
			err := receivers.Round(t.Context())
			if err != nil {
				closeAll()
			}
			return err
		})
		stats, err := senders.Round(t.Context(), spec)
		return stats, errors.Join(err, group.Wait())
	}
}

func TestLanes(t *testing.T) {
	var from, to pagetest.Memory
	round, rng := laneRounds(t, &from, &to, pagetest.Link{}, pagetest.Link{BufferBytes: 4096}, pagetest.Link{}), newRand(1)
	dropped := run(1, 100, 50)
	for n, runs := range [][]pageserver.Run{{run(1, 0, 1500), run(2, 7, 3)}, {run(1, 900, 700)}, nil} {
		spec, pages := pageserver.RoundSpec{N: uint32(n + 1), Runs: slices.Values(runs)}, uint64(0)
		for _, r := range runs {
			fill(&from, rng, r)
			pages += r.Pages
		}
		if n == 1 {
			from.RemoveFunc(func(space pageserver.SpaceID, no pageserver.PageNo) bool { return space == 1 && no >= 100 && no < 150 })
			spec.Drops = slices.Values([]pageserver.Run{dropped})
		}
		stats, err := round(spec)
		if err != nil {
			t.Fatal(err)
		}
		if differs := from.Differs(&to); differs != "" {
			t.Fatalf("round %d: %s", spec.N, differs)
		}
		if stats.Pages != pages {
			t.Errorf("round %d counts %d pages, want %d", spec.N, stats.Pages, pages)
		}
	}
}

func TestOneBrokenLaneFailsTheRound(t *testing.T) {
	// Each lane has a header and ends the round, whether it gets pages or not.
	for name, link := range map[string]pagetest.Link{"cut": {CutAfter: 20}, "damaged": {Damage: map[int64]byte{20: 1}}} {
		t.Run(name, func(t *testing.T) {
			var from, to pagetest.Memory
			fill(&from, newRand(1), run(1, 0, 1000))
			if _, err := laneRounds(t, &from, &to, pagetest.Link{}, link)(pageserver.RoundSpec{N: 1, Runs: slices.Values(from.Runs())}); err == nil {
				t.Error("the round succeeded")
			}
		})
	}
}
