package migrate

import (
	"slices"
	"testing"
)

func TestReportShowsAllStops(t *testing.T) {
	r := Record{Measured: Measured{DowntimeMS: 20, PhasesMS: map[string]float64{PhaseDump: 5, KeyLongestEarlierStop: 30, KeyEarlierStops: 34, KeyEstimate: 25}}}
	for range 2 { // the record keeps its keys
		if got := r.Report(); got.LongestStopMS != 30 || got.StoppedMS != 54 || got.EstimateMS != 25 || len(got.PhasesMS) != 1 {
			t.Errorf("longest %v, sum %v, estimate %v, phases %v", got.LongestStopMS, got.StoppedMS, got.EstimateMS, got.PhasesMS)
		}
	}
}

func TestReportShowsFastPath(t *testing.T) {
	r := Record{Measured: Measured{PhasesMS: map[string]float64{KeyProven: 3, KeyDumped: 1}}}
	if got := r.Report(); got.FastPath != (FastPath{Proven: 3, Dumped: 1}) || len(got.PhasesMS) != 0 {
		t.Errorf("fast path %+v, phases %v", got.FastPath, got.PhasesMS)
	}
}

func TestReportNamesMisses(t *testing.T) {
	r := Record{Measured: Measured{PhasesMS: map[string]float64{}}}
	AddMisses(r.Measured.PhasesMS, []FastPathMiss{{7, "is new"}, {8, "is new"}, {5, "called clone"}})
	if got := r.Report(); !slices.Equal(got.FastPathMisses, []FastPathMiss{{5, "called clone"}, {7, "is new"}}) || len(got.PhasesMS) != 0 {
		t.Errorf("misses %+v, phases %v", got.FastPathMisses, got.PhasesMS)
	}
}
