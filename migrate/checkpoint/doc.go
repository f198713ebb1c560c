// Package checkpoint is the file that a process tree is kept in, and what
// migratectl and an agent say to each other to write one or to read it. It
// knows neither processes nor what the pages are of: that is package standin's
// matter, and nothing here touches a file system.
//
// # File
//
// Integers are little endian. A file is a preface and then sections.
//
//	preface, 16 bytes
//	offset  size  field
//	0       8     magic: 89 50 41 47 46 49 4c 45 ("\x89PAGFILE")
//	8       2     version: 1
//	10      2     flags: 1 signed; others are refused
//	12      4     CRC32C of bytes 0 to 11
//
//	section
//	offset  size  field
//	0       1     kind, see below
//	1       3     0
//	4       4     n, length of the payload
//	8       4     CRC32C of the payload
//	12      4     CRC32C of bytes 0 to 11, so that no length is believed unchecked
//	16      n     payload
//
//	kind          payload                                                       n at most
//	1 about       JSON of [About]                                               64 KiB
//	2 inventory   the tree, but for its memory: package image's encoding        256 MiB
//	3 pages       a piece of the page stream (package pageserver)               1 MiB
//	4 end         SHA-256 of everything before this section                     32
//	5 signature   of the SHA-256 of everything before this section              1 KiB
//
// There is one of each, in this order, but any number of pages. What has no end,
// or goes on behind it, is no whole file. In a signed one the first section has the signer's certificate, too, and a signature follows
// each section: so nothing is acted on that somebody else has written.
//
// The page stream is what a destination would get that a frozen process is sent
// to in one round: its layout, each page once, the state, the end. So a file is
// restored by sending it.
//
// # Versions
//
// The preface and the first section stay as they are for ever: any program can
// say which one has written a file that it cannot read. A change of the image
// that an older file's content does not fit (image.Version), or of the page
// stream, is a new version here, too; a field more, whose zero value means what
// was so before, is none. The file in standin/testdata is read by each program
// that says version 1.
package checkpoint
