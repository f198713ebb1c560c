package load

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func TestMeasuresOnDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 10 * time.Second
		windows := make(chan time.Duration, 1000)
		m := NewMonitor(func(_ context.Context, window time.Duration) api.Load {
			windows <- window
			<-time.After(window)
			return api.Load{At: time.Now()}
		}, func() time.Duration { return interval })
		ctx, stop := context.WithCancel(t.Context())
		go m.Lead(ctx)
		costs := func(who string, want ...time.Duration) {
			t.Helper()
			<-time.After(time.Hour)
			var got []time.Duration
			for len(windows) > 0 {
				got = append(got, <-windows)
			}
			if !slices.Equal(got, want) {
				t.Errorf("for %s it measures %v, not %v", who, got, want)
			}
		}
		costs("nobody")

		var pollers sync.WaitGroup
		for i := range 500 {
			pollers.Go(func() {
				<-time.After(time.Duration(i) * 10 * time.Millisecond)
				if l, err := m.Recent(ctx); err != nil || time.Since(l.At) > interval {
					t.Errorf("%+v, %v", l, err)
				}
			})
		}
		pollers.Wait()
		costs("500 who ask", glance)

		l := api.Load{At: time.Now()}
		for range 3 {
			l, _ = m.After(ctx, l.At)
		}
		costs("one who follows", glance, interval, interval)

		stop()
		if _, err := m.Recent(ctx); err == nil {
			t.Error("it answers without leading")
		}
	})
}

func TestKeepsItsPaceWithoutHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewMonitor(func(context.Context, time.Duration) api.Load {
			<-time.After(time.Millisecond)
			return api.Load{At: time.Now()}
		}, func() time.Duration { return 10 * time.Second })
		go m.Lead(t.Context())
		began := time.Now()
		l := api.Load{At: began}
		for range 4 {
			l, _ = m.After(t.Context(), l.At)
		}
		if took := time.Since(began); took < 20*time.Second {
			t.Errorf("four measurements in %v", took)
		}
	})
}
