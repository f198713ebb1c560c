package freezer

import (
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"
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
	for deadline := time.Now().Add(time.Minute); isOff(); <-time.After(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it stays off")
		}
	}
}
