// Package sqlite finds the device and inode numbers that SQLite has stored in a process's memory.
//
// SQLite shares locks between the connections of a process by those numbers. If a carried file has others, a new
// connection deletes the log that older ones still use, or every write fails. The only lasting copy is the first 16 bytes
// of a unixInodeInfo (os_unix.c), called a record here. It is found without symbols:
//
//  1. A library's data has SQLite's table of "unix" file systems (sqlite3_vfs).
//  2. Each connection has a unixFile, which points to that table and to the record, and holds a descriptor.
//     Pre-copy notes the addresses that point to the table, so the freeze reads little.
//  3. A record must hold its file's numbers, and account for exactly the process's descriptors of that file.
//
// A thread also holds the numbers briefly, between a stat call and their use. Nothing but records is ever
// edited, so that is a problem which another attempt at the freeze may not have.
//
// The layouts are those of 64-bit builds from SQLite 3.7.17 on, and of the translation to Go. The package only reads.
package sqlite
