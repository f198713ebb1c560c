package source

import (
	"testing"
	"time"
)

func TestIdleAfter(t *testing.T) {
	for _, test := range []struct {
		connections int
		since, want time.Duration
	}{
		{100, time.Hour, idlePeriod},
		{10_000, time.Millisecond, idlePeriod},
		{10_000, time.Second, time.Second},
		{10_000, time.Hour, 3 * time.Second},
	} {
		if got := idleAfter(test.connections, test.since); got != test.want {
			t.Errorf("%d connections, %v after preflight: got %v, want %v", test.connections, test.since, got, test.want)
		}
	}
}
