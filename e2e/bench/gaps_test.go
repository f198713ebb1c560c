package main

import (
	"encoding/xml"
	"strings"
	"testing"
	"time"
)

func TestDowntimeIsTheGapThatEndsOnTheDestination(t *testing.T) {
	gaps := parseGaps("ready\ngap 1 9000000 host-a\nnoise\ngap 2 3000000 host-a\ngap 3 5000000 host-b\ngap 4 70000000 host-b\ngap 5 1 host-")
	freeze, earlier, arrived := splitGaps(gaps, "host-b")
	if len(gaps) != 4 || !arrived || freeze != (gap{3, 5 * time.Millisecond, "host-b"}) || earlier != 9*time.Millisecond {
		t.Errorf("gaps %v: freeze %v, earlier %v, arrived %v", gaps, freeze, earlier, arrived)
	}
}

func TestRepeatedFreezeIsNotAnEarlierStop(t *testing.T) {
	freeze, earlier, _ := splitGaps(parseGaps("gap 1 3 host-a\ngap 10 8 host-a\ngap 10 8 host-b\n"), "host-b")
	if freeze.length != 8 || earlier != 3 {
		t.Errorf("freeze %v, earlier %v", freeze, earlier)
	}
}

func TestWorkIsCutToTheFreeze(t *testing.T) {
	calls := []event{{to: 99}, {to: 100}, {to: 150}, {to: 200}}
	running := []event{{10, 90}, {95, 105}, {120, 140}, {130, 150}, {198, 300}, {250, 260}}
	if got, want := workBetween(append(calls, running...), 100, 200), (work{cpu: 5 + 20 + 20 + 2, calls: 2}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestWorkShowsMeansAndRatios(t *testing.T) {
	did := func(cpu time.Duration, calls int) sample { return sample{work: work{cpu * time.Millisecond, calls}} }
	results := []result{{scenario: &scenario{name: "row"}, currentWork: []sample{did(1, 90), did(3, 110)}, baselineWork: []sample{did(8, 1000)}}}
	var table strings.Builder
	err := printWork(&table, results)
	if err != nil || !strings.HasSuffix(strings.Join(strings.Fields(table.String()), " "), "row this tree 2.0 0.25 100 0.10 baseline 8.0 1000") {
		t.Errorf("%v:\n%s", err, &table)
	}
}

func TestResultsShowMedianWorstAndRatio(t *testing.T) {
	samples := func(ms ...time.Duration) (all []sample) {
		for _, n := range ms {
			all = append(all, sample{downtime: n * time.Millisecond})
		}
		return all
	}
	results := []result{{scenario: &scenario{name: "a<b"}, current: samples(90, 10, 20), baseline: samples(80, 70, 500)}}
	var table strings.Builder
	if err := printResults(&table, results); err != nil || !strings.Contains(strings.Join(strings.Fields(table.String()), " "), "this tree 20.0 90.0 0.25") {
		t.Errorf("%v:\n%s", err, &table)
	}
	var chart struct {
		Rectangles []struct{} `xml:"rect"`
	}
	if err := xml.Unmarshal([]byte(drawChart(results, "v1")), &chart); err != nil || len(chart.Rectangles) != 3 {
		t.Errorf("the chart has %d rectangles, want a background and two bars: %v", len(chart.Rectangles), err)
	}
}
