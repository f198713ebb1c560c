// Package plan decides whether, where and when a process moves. How it does is for package scheduler.
//
//	a request ─► policies (plan.go) ─► a host, if any will do (placement.go) ─► the log ─► its turn (queue.go) ─► preflight
//
// Policies and placement are settled once, when a migration is asked for, and written down with it ([migrate.Terms]). The queue goes
// by the settings of the moment, and so does a last look at the tree that preflight finds ([Rules]). Nothing is kept here; all may be called from any goroutine, at the leader.
package plan
