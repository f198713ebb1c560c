package main

import (
	"encoding/xml"
	"strings"
	"testing"
	"time"
)

func TestDowntimeIsTheGapThatEndsOnTheDestination(t *testing.T) {
	gaps := parseGaps("ready\ngap 1 9000000 host-a\nnoise\ngap 2 3000000 host-a\ngap 3 5000000 host-b\ngap 4 70000000 host-b\ngap 5 1 host-")
	downtime, earlier, arrived := splitGaps(gaps, "host-b")
	if len(gaps) != 4 || !arrived || downtime != 5*time.Millisecond || earlier != 9*time.Millisecond {
		t.Errorf("gaps %v: downtime %v, earlier %v, arrived %v", gaps, downtime, earlier, arrived)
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
