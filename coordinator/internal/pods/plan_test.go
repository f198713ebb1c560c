package pods

import (
	"context"
	"encoding/json"
	"net/netip"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// entry parses "LOCAL REMOTE [WIRE-LOCAL WIRE-REMOTE]", with these names for endpoints.
func entry(text string) conntrack.Entry {
	ends := map[string]string{
		"old": "10.244.1.5:80", "new": "10.244.2.5:80", "old2": "10.244.1.5:81", "new2": "10.244.2.5:81", "peer": "10.244.3.9:999",
		"service": "10.96.0.9:80", "node": "10.77.0.1:30000", "bridge": "10.244.1.1:555", "outside": "192.0.2.1:444", "relay": "10.77.0.1:2000",
	}
	words := strings.Fields(text)
	at := func(i int) netip.AddrPort { return netip.MustParseAddrPort(ends[words[i%len(words)]]) }
	return conntrack.Entry{Local: at(0), Remote: at(1), WireLocal: at(2), WireRemote: at(3)}
}

func TestPlan(t *testing.T) {
	type changes = map[string]string // "OLD > NEW" by node
	for _, test := range []struct {
		name, to, first string
		peerIsPod       bool
		claims, want    changes
		relayed         int
	}{
		{"client of a Service", "b", "old peer", false, changes{"c": "old peer service peer"}, changes{"a": "old peer >", "b": "> new peer", "c": "old peer service peer > new peer service peer"}, 0},
		{"client on the destination", "b", "old peer", false, changes{"b": "old peer"}, changes{"a": "old peer >", "b": "old peer > new peer old peer"}, 0},
		{"client on the source", "b", "old peer service peer", true, nil, changes{"a": "old peer service peer > new peer service peer", "b": "> new peer"}, 0},
		{"to a Service", "b", "old service old peer", false, changes{"c": "old peer"}, changes{"a": "old service old peer >", "b": "> new service new peer", "c": "old peer > new peer old peer"}, 0},
		{"NodePort of the source", "b", "old bridge node outside", false, nil, changes{"a": "old bridge node outside > new relay node outside", "b": "> new bridge new relay"}, 1},
		{"no node has the peer", "b", "old outside", false, nil, changes{"a": "old outside > new relay old outside", "b": "> new outside new relay"}, 1},
		{"within one node", "a", "old service old peer", true, nil, changes{"a": "old service old peer > new service old peer"}, 0},
		{"to itself", "b", "old service bridge old2", true, nil, changes{"a": "old service bridge old2 >", "b": "> new service bridge new2"}, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			var claims []claim
			for host, text := range test.claims {
				claims = append(claims, claim{host: host, entries: []conntrack.Entry{entry(text)}})
			}
			want := make(map[string][]podop.Change)
			for host, text := range test.want {
				var pair [2]*conntrack.Entry
				for i, side := range strings.Split(text, ">") {
					if side != "" {
						pair[i] = new(entry(side))
					}
				}
				want[host] = []podop.Change{{Old: pair[0], New: pair[1]}}
			}
			first := podop.Traced{Entry: entry(test.first), PeerIsPod: test.peerIsPod, Relay: entry("relay").Local}
			paths := pathsOf("a", []podop.Traced{first}, claims)
			if got := planOf(api.PodTransfer{From: "a", To: test.to}, entry("new").Local.Addr(), paths).Batches[0].Changes; !reflect.DeepEqual(got, want) {
				text, _ := json.Marshal(got)
				t.Errorf("got %s", text)
			}
			untracked := podop.Flow{Local: entry("old2").Local, Remote: entry("outside").Local}
			if got := summarize([]podop.Flow{{Local: first.Local, Remote: first.Remote}, untracked}, paths); len(got.Relayed) != test.relayed || len(got.Stranded) != 1 {
				t.Errorf("summary: %+v", got)
			}
		})
	}
}

// Whichever call of a repointing fails, the next attempt finishes the same plan, and removes the old path only after the switch.
func TestRepointResumes(t *testing.T) {
	for failing, reached := 1, true; reached; failing++ {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var saved []podop.Plan
			done, socket := make(map[string]bool), entry("new peer")
			calls := 0
			c := &Cluster{Hosts: func() []string { return []string{"a", "b", "c"} }}
			c.Agent = func(host string) podop.Func {
				return func(_ context.Context, op, _ string, argument []byte) ([]byte, error) {
					mu.Lock()
					defer mu.Unlock()
					var result any
					switch call := host + " " + op; {
					case call == "b forwarded" && !done["b switch"]:
						result = []podop.Flow{{Local: socket.Local, Remote: socket.Remote}}
					case call == "a locate":
						result = podop.Location{Pod: entry("old").Local.Addr()}
					case call == "a trace":
						result = []podop.Traced{{Entry: entry("old peer"), Relay: entry("relay").Local}}
					case call == "c claim" && !done["c apply"]:
						result = []conntrack.Entry{entry("old peer")}
					case call == "b pending":
						result = saved
					case call == "b save":
						saved = make([]podop.Plan, 1)
						if json.Unmarshal(argument, &saved[0]) != nil || len(saved[0].Batches) == 0 {
							saved = nil
						}
					case call == "c apply" && !done["b apply"], op == "switch" && !done["c apply"], op == "settle" && !done["b switch"]:
						t.Errorf("call %d fails: %s comes too early", failing, call)
					}
					done[host+" "+op] = true
					if calls++; calls == failing { // the answer is lost
						return nil, &api.Error{Code: api.CodeUnreachable}
					}
					return json.Marshal(result)
				}
			}
			transfer := api.PodTransfer{From: "a", To: "b", FromPod: "1", ToPod: "2"}
			_, _ = c.Step(t.Context(), api.PodRepoint, transfer)
			reached, calls = calls >= failing, failing
			if _, err := c.Step(t.Context(), api.PodRepoint, transfer); err != nil || saved != nil || !done["a settle"] || !done["c settle"] {
				t.Errorf("call %d fails: %v, with the plans %v after %v", failing, err, saved, done)
			}
		})
	}
}
