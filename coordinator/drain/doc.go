// Package drain empties hosts, while its server leads. A drain is a setting in the replicated log, and is done in steps of which each
// begins from that, the records and the host's own list of processes:
//
//	how its migrations went ─► what is on the host now ─► one more migration, if there is room ─► the drain is written again
//
// So a new leader goes on where the last one was. A migration's idempotency key is its number in the drain: one that was asked for
// and not noted there is found again. The steps of different drains are taken side by side.
//
// Before each migration, the host reports which processes use its service addresses and the drain's directories, and each of
// these is assigned to one tree (assign.go). The migration records tell what has left the host and how (history.go).
// Those departures are stored until they return, over any number of drains (departures.go).
//
// All methods may be called from any goroutine.
package drain
