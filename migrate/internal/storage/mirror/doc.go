// Package mirror keeps a copy of files and directory trees up to date while a
// process keeps changing them.
//
// Both sides hold a model of the copy: one node per inode, identified by a
// number, so a rename or a hard link moves no content. Each round, the [Sender]
//
//  1. takes the written ranges (writetrack) and the touched names (dirwatch);
//  2. compares those names with the model and emits namespace operations;
//  3. binds the files that the process has open to their nodes;
//  4. compares those ranges with the hashes of the pages it has sent, and
//     returns the pages that differ, which travel in the page stream.
//
// The cost of a round depends on what changed, not on the size of the tree.
// Events are always taken before the state that they refer to is read, so a
// race leaves an event for the next round; in the last round the process is
// frozen. Whatever the events do not prove unchanged is compared: the files
// with a new change time if writes are not traced, and everything if events are lost.
//
// The [Receiver] stages carried files and directories where only root can enter.
// It reads, but never modifies, older copies at the final paths to avoid
// transferring blocks that are unchanged. Publishing the copy is up to the caller.
// It writes [Layers] in place, because they were created for the migration and an
// abort deletes them. Entries that exist only in an overlay's lower layer are not sent.
//
// [LegacySender] and [LegacyReceiver] translate layers to and from the messages of the second release.
//
// Methods are for one goroutine at a time, except those of the page stream,
// which run concurrently with each other, and Sender.Progress.
package mirror
