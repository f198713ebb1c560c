package kind

import (
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// InParallel calls f for 0 to n-1, several at a time, until one fails. The calls are
// short, so that to start a goroutine for each, or to hand each over, would cost more.
func InParallel(n int, f func(i int) error) error {
	if n == 1 {
		return f(0)
	}
	step := max(n/256, 1) // keeps the workers off each other's cache lines
	var next atomic.Int64
	var group errgroup.Group
	for range min(n, runtime.GOMAXPROCS(0)) {
		group.Go(func() error {
			for {
				first := int(next.Add(int64(step))) - step
				if first >= n {
					return nil
				}
				for i := first; i < min(first+step, n); i++ {
					if err := f(i); err != nil {
						next.Store(int64(n))
						return err
					}
				}
			}
		})
	}
	return group.Wait()
}
