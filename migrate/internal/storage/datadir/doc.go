// Package datadir finds the files that a process depends on but does not have
// open: the siblings of its writable files, the content of its working
// directory, and the paths in its command line.
//
// The source calls [Inspect] and attaches the [Report] to the inventory. The
// destination, which alone knows what it lacks, turns it into findings. The
// package only reads the file system and may be used from any goroutine.
package datadir
