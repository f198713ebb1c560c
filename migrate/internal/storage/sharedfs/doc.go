// Package sharedfs decides whether two hosts see the same directory, and
// accesses files on servers that do not trust root.
//
// Inode numbers and file handles of CIFS, FUSE and cluster file systems differ
// between hosts, so sharing is proved by effect: the destination creates a file
// with a random name, and the source looks for it.
//
// Proofs is for one goroutine at a time; the rest may be used from any.
package sharedfs
