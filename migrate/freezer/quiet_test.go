package freezer

import (
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// A freeze that hangs does not let the agent's heap grow for ever.
func TestQuietEnds(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // whatever GOGC says
	isOff := func() bool {
		percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(percent)
		return int64(percent[0].Value.Uint64()) < 0
	}
	stop := KeepQuiet(time.Hour)
	if !isOff() {
		t.Error("garbage is collected")
	}
	KeepQuiet(time.Millisecond)
	stop()
	for deadline := time.Now().Add(testenv.Timeout); isOff(); <-time.After(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it stays off")
		}
	}
}

// Nor do freezes of which each begins before the last has ended.
func TestQuietOverlaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		collections := func() uint64 {
			forced := []metrics.Sample{{Name: "/gc/cycles/forced:gc-cycles"}}
			metrics.Read(forced)
			return forced[0].Value.Uint64()
		}
		before := collections()
		for range 25 {
			KeepQuiet(2 * time.Second)
			<-time.After(time.Second)
		}
		<-time.After(time.Minute)
		if n := collections() - before; n == 0 || n > 2 {
			t.Errorf("garbage was collected %d times in 26 s", n)
		}
	})
}
