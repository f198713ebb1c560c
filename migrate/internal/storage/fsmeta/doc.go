// Package fsmeta reads and applies file metadata and walks directory trees.
//
// The agent runs as root in directories that other users control, so the
// package works on descriptors and never follows a symbolic link. It keeps no
// state and may be used from any goroutine.
package fsmeta
