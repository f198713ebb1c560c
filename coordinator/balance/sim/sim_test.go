package main

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// What "make sim" shows of 1,000 hosts, of 40.
func TestSmallCluster(t *testing.T) {
	settings := api.Balancing{Budget: 100}.WithDefaults()
	recorded, err := replay("testdata/lab.jsonl.gz", 8, 1)
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range append(generated(40, 800, 1), recorded) {
		results := s.run(settings, 90*time.Minute)
		var text strings.Builder
		report(&text, s, results)
		t.Log(&text)
		kind, _, _ := strings.Cut(s.name, ":")
		nothing, greedy, balancer := results[0], results[1], results[2]
		for what, holds := range map[string]bool{
			"settles where the load does":     balancer.late <= balancer.moves/10 || kind == "bursts" || kind == "tides",
			"is more even than doing nothing": balancer.spread < nothing.spread && balancer.over < nothing.over,
			"halves what is unserved":         balancer.unserved < nothing.unserved/2,
			"moves less than greedy":          balancer.moves < greedy.moves,
			"seldom moves a process twice":    balancer.again <= balancer.moves/10,
			"does not follow bursts":          kind != "bursts" || balancer.moves < greedy.moves/10,
			"does the same each time":         i > 0 || reflect.DeepEqual(results, s.run(settings, 90*time.Minute)),
		} {
			if !holds {
				t.Errorf("%s: it is not so that the balancer %s", kind, what)
			}
		}
	}
}
