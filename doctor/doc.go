// Package doctor is the vocabulary of "migratectl doctor": what was found on a host, and what a daemon's program tells for that.
//
//	migratectl doctor ─► migrate-agent self-check FILE ─► Daemon ─► doctor/examine ─► Checks
//
// A daemon's program reads its own configuration and tries what it would try at its start, so nobody else has to know either. The
// package has plain data alone, and touches nothing.
package doctor
