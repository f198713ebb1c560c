package netsock

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// TimeWaits are the connections of an image that have ended, at addresses that go along.
func TimeWaits(m *image.Image) image.TimeWaits {
	w := m.TimeWaits
	w.All = slices.DeleteFunc(slices.Clone(w.All), func(w tcprepair.TimeWait) bool { return !IsAmong(m.Addresses, w.Local.Addr()) })
	return w
}

// Orphans are those at addresses that go along.
func Orphans(m *image.Image) []*tcprepair.Socket {
	return slices.DeleteFunc(slices.Clone(m.Orphans), func(s *tcprepair.Socket) bool { return !IsAmong(m.Addresses, s.Local.Addr()) })
}

// RestoreOrphans makes connections that their programs have closed, for the kernel to bring to their end. It comes while the packets for
// their addresses are still held: what peers say before would be lost. It may be repeated.
func RestoreOrphans(all []*tcprepair.Socket) (lost []error) {
	if len(all) == 0 {
		return nil
	}
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		restorer = &tcprepair.Restorer{} // slower
	}
	errs := make([]error, len(all))
	_ = kind.InParallel(len(all), func(i int) error { // has nothing to tell
		if err := restorer.RestoreClosed(all[i]); err != nil && !errors.Is(err, tcprepair.ErrConnected) {
			errs[i] = fmt.Errorf("the closed connection between %v and %v: %w", all[i].Local, all[i].Remote, err)
		}
		return nil
	})
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// rememberFor bounds how long that may take: later what peers send again is answered, with a reset.
const rememberFor = 1500 * time.Millisecond

// RestoreTimeWaits makes this host, which has their addresses, remember connections that have ended, so that it
// acknowledges what their peers send again. It is for when the processes run: nobody waits for
// it. It may be repeated. What is lost is returned.
func RestoreTimeWaits(pending *image.TimeWaits) (lost []error) {
	w := *pending
	*pending = image.TimeWaits{}
	if w.Failed != "" {
		lost = append(lost, fmt.Errorf("TIME-WAIT sockets were not restored: %s", w.Failed))
	}
	if w.Others > 0 {
		lost = append(lost, fmt.Errorf("%d TIME-WAIT sockets were not restored: they exceed the limit of %d or use TCP-AO", w.Others, image.MaxTimeWaits))
	}
	if len(w.All) == 0 {
		return lost
	}
	if err := hostnet.TrackClosed(w.All); err != nil {
		lost = append(lost, err)
	}
	if failed, err := remember(w.All, time.Now().Add(rememberFor)); failed > 0 {
		lost = append(lost, fmt.Errorf("%d TIME-WAIT sockets were not restored: %w", failed, err))
	}
	return lost
}

// remember returns how many have failed until then, and one of the reasons.
func remember(all []tcprepair.TimeWait, until time.Time) (failed int, why error) {
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		return len(all), err
	}
	var mu sync.Mutex
	_ = kind.InParallel(len(all), func(i int) error { // has nothing to tell
		err := errors.New("timed out")
		// The peer may say something in between.
		for try := 0; try < 2 && err != nil && !errors.Is(err, tcprepair.ErrConnected) && time.Now().Before(until); try++ {
			err = restorer.RestoreTimeWait(&all[i])
		}
		if err != nil && !errors.Is(err, tcprepair.ErrConnected) {
			mu.Lock()
			failed, why = failed+1, cmp.Or(why, err)
			mu.Unlock()
		}
		return nil
	})
	return failed, why
}
