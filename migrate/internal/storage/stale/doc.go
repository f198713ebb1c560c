// Package stale records the copies of carried files that a migration leaves on
// its source, so that a later migration back may replace them, and so that they
// are never sent.
//
// A record is a file named after the SHA-256 of the carried path. It holds
// that path, a zero byte, and a 64-bit little-endian fingerprint of each entry:
// its path, inode, size and times, including the change time. An entry that is
// modified afterwards no longer matches. A regular file has a second fingerprint
// without the change time; records of release 5088287 lack it. A lost or torn
// record only causes a refusal, so records are not synced.
//
// A [Ledger] is the destination's counterpart. It has one file for each process that
// arrived with directories, named PID.START.BOOT, with zero bytes between their paths.
//
// A Store or Ledger may be used from any goroutine, an Index from one at a time.
package stale
