package coordinator

import "sync"

// A quota is how much each has under way, by name.
type quota struct {
	most  int
	mu    sync.Mutex
	taken map[string]int
}

func (q *quota) take(name string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.taken[name] == q.most {
		return false
	}
	if q.taken == nil {
		q.taken = map[string]int{}
	}
	q.taken[name]++
	return true
}

func (q *quota) giveBack(name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.taken[name]--
}
