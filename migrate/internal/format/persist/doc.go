// Package persist encodes the state that an agent saves for crash recovery.
//
// Everything that is written must be readable again, including paths that are
// not UTF-8 and lists of any length. The input is the agent's own, so unlike
// packages image and wire this one sets no size limits.
//
// Its functions may be called from any goroutine.
package persist
