// Package balance moves processes from hosts that are overloaded to hosts that are not.
//
//	a measurement ─► over a threshold, for the hold time? ─► the tree and host of most benefit less cost ─► budget ─► plan
//
// A [Balancer] is pure: it has no clock, does no I/O, and proposes the same for the same. The simulator, in sim, runs it as it is. A
// [Keeper] feeds it and asks for its moves as anybody would, so that policies, drains and limits hold whatever it thinks.
//
// Cool-down and budget are read from the migrations in the log, so the next leader knows them. How long a host has been overloaded is not
// there: that begins anew.
//
// A Balancer is for one goroutine at a time; the methods of a Keeper may be called from any.
package balance
