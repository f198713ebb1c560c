package source

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottleDuringWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th throttle
		mayPause := func() bool {
			synctest.Wait()
			if !th.pausing.TryLock() {
				return false
			}
			th.pausing.Unlock()
			return true
		}
		var early, late bool
		vetoed := errors.New("vetoed")
		err := th.await(func() error {
			<-time.After(longWait / 2)
			early = mayPause()
			<-time.After(longWait)
			late = mayPause()
			return vetoed
		})
		if after := mayPause(); !errors.Is(err, vetoed) || !early || late || !after {
			t.Errorf("throttled early in the wait: %t, late in it: %t, after it: %t; %v", early, late, after, err)
		}
	})
}
