// Package quota limits the number of concurrent operations per caller.
package quota

import "sync"

// A Counter counts operations by caller name. It is safe for concurrent use.
type Counter struct {
	Limit int
	mu    sync.Mutex
	taken map[string]int
}

// Acquire counts an operation, or reports false if the caller is at the limit.
func (q *Counter) Acquire(name string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.taken[name] == q.Limit {
		return false
	}
	if q.taken == nil {
		q.taken = map[string]int{}
	}
	q.taken[name]++
	return true
}

// Release ends an operation that Acquire counted.
func (q *Counter) Release(name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.taken[name]--
}
