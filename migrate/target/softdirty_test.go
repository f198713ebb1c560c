package target_test

import (
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
)

// losesWrites reports whether this kernel's tracker can miss writes. If not, the test is left to the full tier.
func losesWrites(t *testing.T) bool {
	t.Helper()
	kind, err := dirty.Detect()
	loses := false
	if err == nil && kind == dirty.KindSoftDirty {
		loses, err = dirty.LosesWrites()
	}
	if err != nil {
		t.Fatal(err)
	}
	if !loses {
		testenv.Long(t)
	}
	return loses
}

// The workload keeps writing in a way that soft-dirty bits can miss. Without Verify, only the suspect ranges are compared.
func TestMissedWrites(t *testing.T) {
	loses, host := losesWrites(t), newSource(t)
	if host.Slow != nil {
		t.Log(host.Slow)
	}
	// Whether a write is missed depends on the instant of the freeze.
	for try := 1; ; try++ {
		w := startWorkload(t, "memory", "-size", "8MiB", "-rate", "100", "-threads", "1", "-churn")
		rounds := move(t, host, w.pid, migrate.Options{MaxRounds: 3}.WithDefaults()).measured.Rounds
		w.ask()
		repaired := rounds[len(rounds)-2].Frozen
		if repaired == loses {
			return
		}
		if repaired || try == 10 {
			t.Fatalf("the tracker misses writes: %t, but pages were sent again: %t", loses, repaired)
		}
	}
}

// TestIdleDowntime logs how the downtime of an idle process grows with its size.
func TestIdleDowntime(t *testing.T) {
	losesWrites(t)
	host := newSource(t)
	sizes := []string{"16MiB", "512MiB"}
	var workloads []*workload
	for _, size := range sizes {
		workloads = append(workloads, startWorkload(t, "memory", "-size", size, "-rate", "1", "-threads", "1"))
	}
	downtimes := make([][]time.Duration, len(sizes))
	for range 3 {
		for i, w := range workloads {
			options := migrate.Options{Rehearse: true, MaxRounds: 4}.WithDefaults()
			d := newDestination(t)
			d.reserve(inventoryOf(t, host, w.pid, options), options)
			measured := d.take(host, w.pid, options, func() {}).measured
			t.Logf("%s: %v, phases %v", sizes[i], measured.Downtime, measured.PhasesMS)
			downtimes[i] = append(downtimes[i], measured.Downtime)
			if last := measured.Rounds[len(measured.Rounds)-1]; last.Bytes > 16<<20 {
				t.Errorf("%d bytes of an idle process were sent in the freeze", last.Bytes)
			}
		}
	}
	slices.Sort(downtimes[0])
	slices.Sort(downtimes[1])
	t.Logf("median downtime up to the arrival of the state: %s takes %.2f times as long as %s", sizes[1], downtimes[1][1].Seconds()/downtimes[0][1].Seconds(), sizes[0])
}
