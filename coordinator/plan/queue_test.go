package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pagurus-project/pagurus/migrate"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func undrained(string) bool { return false }

// records are of words as "ab" (from a to b), "ab+" (of a higher priority), "abp" (under policy p); each is a second younger.
func records(words string) (all []migrate.Record) {
	for i, word := range strings.Fields(words) {
		r := migrate.Record{ID: word, From: word[:1], To: word[1:2], Created: noon.Add(time.Duration(i) * time.Second)}
		r.Terms.Priority, r.Terms.Policies, r.Options.BandwidthBytes = strings.Count(word, "+"), []string{word[2:]}, 40
		all = append(all, r)
	}
	return all
}

func TestQueue(t *testing.T) {
	for _, tt := range []struct {
		name                  string
		limits                migrate.Limits
		policy                migrate.Policy
		begun, waiting, waits string
	}{
		{name: "no limits", begun: "ab", waiting: "ac ad"},
		{name: "cluster", limits: migrate.Limits{Cluster: 2}, begun: "ab", waiting: "cd ef", waits: "ef"},
		{name: "lowered since", limits: migrate.Limits{Cluster: 1}, begun: "ab cd", waiting: "ef", waits: "ef"},
		{name: "each way by itself", limits: migrate.Limits{Outgoing: 1, Incoming: 1}, begun: "ab", waiting: "ba ac db", waits: "ac db"},
		{name: "priority", limits: migrate.Limits{Cluster: 1}, waiting: "ab cd+", waits: "ab"},
		{name: "the first keeps its room, the second does not", limits: migrate.Limits{Outgoing: 1, Incoming: 1}, begun: "ab", waiting: "ac ad ec fd", waits: "ac ad ec"},
		{name: "bandwidth", limits: migrate.Limits{BandwidthBytes: 100}, begun: "ab", waiting: "ac ad", waits: "ad"},
		{name: "asked for before the budget", limits: migrate.Limits{BandwidthBytes: 39}, waiting: "ab", waits: "ab"},
		{name: "policy", policy: migrate.Policy{Name: "p", Parallel: 1}, begun: "abp", waiting: "cdp ef", waits: "cdp"},
		{name: "hours keep no room", limits: migrate.Limits{Cluster: 1}, policy: migrate.Policy{Name: "p", Hours: "22:00-06:00"}, waiting: "abp cd", waits: "abp"},
	} {
		verdicts := queue{tt.limits, []migrate.Policy{tt.policy}, undrained}.judge(records(tt.waiting), records(tt.begun), noon)
		if got := strings.Join(slices.Sorted(maps.Keys(verdicts)), " "); got != tt.waits {
			t.Errorf("%s: %q wait, not %q: %v", tt.name, got, tt.waits, verdicts)
		}
	}
}

// Limits always hold, and one of the lowest priority begins, though others of the highest keep either of its hosts busy for ever.
func TestNothingStarves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := queue{limits: migrate.Limits{Outgoing: rapid.IntRange(1, 2).Draw(t, "out"), Incoming: 1, Cluster: 3}, drained: undrained}
		lasts := rapid.SliceOfN(rapid.IntRange(1, 7), 5, 5).Draw(t, "steps")
		waiting := []migrate.Record{{ID: "last", From: "a", To: "b", Created: noon, Terms: migrate.Terms{Priority: -100}}}
		var begun []migrate.Record
		ends := make(map[string]int)
		for step := 0; ends["last"] == 0; step++ {
			if step > 250 {
				t.Fatal("it still waits")
			}
			now := noon.Add(time.Duration(step) * aging)
			begun = slices.DeleteFunc(begun, func(r migrate.Record) bool { return ends[r.ID] <= step })
			for _, way := range []string{"ac", "ad", "eb"} {
				if !slices.ContainsFunc(waiting, func(r migrate.Record) bool { return r.From+r.To == way }) {
					waiting = append(waiting, migrate.Record{ID: fmt.Sprint(way, step), From: way[:1], To: way[1:], Created: now, Terms: migrate.Terms{Priority: 100}})
				}
			}
			verdicts := q.judge(waiting, begun, now)
			waiting = slices.DeleteFunc(waiting, func(r migrate.Record) bool {
				_, waits := verdicts[r.ID]
				if !waits {
					begun, ends[r.ID] = append(begun, r), step+lasts[len(ends)%len(lasts)]
				}
				return !waits
			})
			if len(begun) > q.limits.Cluster || count(begun, func(r migrate.Record) bool { return r.From == "a" }) > q.limits.Outgoing ||
				count(begun, func(r migrate.Record) bool { return r.To == "b" }) > q.limits.Incoming {
				t.Fatalf("under way: %v", begun)
			}
		}
	})
}
