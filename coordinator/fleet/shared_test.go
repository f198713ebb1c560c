package fleet

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// 500 ask once a second each, in the time of a bubble, and some do not wait for the answer.
func TestManyShareAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, seconds = 500, 10
		var (
			s     = sharedAgents{giveWay: func(context.Context) {}}
			calls atomic.Int64
			all   sync.WaitGroup
		)
		call := func(ctx context.Context) (*time.Time, error) {
			calls.Add(1)
			began := time.Now()
			<-time.After(30 * time.Millisecond)
			return &began, ctx.Err()
		}
		for i := range clients * seconds {
			all.Go(func() {
				<-time.After(time.Duration(i) * time.Second / clients)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if i%2 == 0 {
					cancel()
				}
				asked := time.Now()
				if began, err := share(ctx, &s, "host", call); i%2 == 1 && (err != nil || began.Before(asked) || began.Sub(asked) > sharedEvery) {
					t.Errorf("who asks at %v is told of %v: %v", asked, began, err)
				}
			})
		}
		all.Wait()
		if most := int64(seconds*time.Second/sharedEvery + sharedBurst + 1); calls.Load() > most {
			t.Errorf("the host was asked %d times, which is more than %d", calls.Load(), most)
		}
	})
}

// Who asks again and again, and goes, does not have more and more calls wait for a host that is slow.
func TestSlowAnswersAreFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := sharedAgents{giveWay: func(context.Context) {}}
		var open atomic.Int64
		for range 300 {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			_, _ = share(ctx, &s, "host", func(ctx context.Context) (*time.Time, error) {
				if n := open.Add(1); n > sharedBurst {
					t.Errorf("%d calls at a time", n)
				}
				defer open.Add(-1)
				<-ctx.Done()
				return nil, ctx.Err()
			})
			cancel()
		}
		<-time.After(hostPatience)
	})
}
