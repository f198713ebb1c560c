// Package relay carries what flows through a pipe between two hosts, when a process
// has moved and who has the pipe's other end has not.
//
//	host-a, where it is at home                     host-b, where the process is
//	tee ◀── pipe ◀── store ◀──────── TLS ◀──────── store ◀── pipe ◀── the process
//
// A stream has one direction and a connection of its own: who does not read holds
// up nobody else. The host where the process is connects to the one where the
// stream is at home, again and again, wherever the process moves on to.
//
// # Frames
//
// A kind (1 byte), a length (4 bytes, little endian) and as many bytes. Places in
// the stream are 8 bytes, little endian, counted from its beginning.
//
//	receiver                        sender
//	  have PLACE  ─────────────────▶  go on from there: first of all, and after each data
//	  ◀───────────────────────  data  from that place on; no more until the receiver has written it
//	  ◀────────────────────────  end  nobody writes to the pipe any more
//	  gone  ───────────────────────▶  nobody reads from the pipe any more
//	ended STATUS  ───────────────▶  likewise, of a life: how its process has ended, as wait(2) tells it (4 bytes)
//	over  ◀──────────────────────▶  the answer to all three: nothing is left of it on this side
//	  ◀─────────────────  size WINDOW  of a terminal's input: struct winsize (interactive.go)
//	  ◀───────────────  modes SETTINGS  of a terminal's output: struct termios2
//
// Who is connected to cannot ask whether that has arrived, so who connects does until it has.
//
// # What outlives the agent
//
// Bytes that were taken out of a pipe wait in another pipe, the store, until they
// are written on the other host. Both pipes, and where in the stream they are, are kept open by an
// idle process (parasite.Idle): the next agent takes them from there, and goes on with the very byte.
//
// # Migrations
//
// Leave, Suspend and Enter prepare what a migration changes, and touch nothing that others can see; Commit
// or Abort decide. All of it is in the journal before it is so, and both may be repeated.
//
//	at the source      Leave: an end stays here       Commit: it is taken from the frozen copy, and relayed
//	                   Suspend: a relayed process     Commit: its next host goes on with the stream
//	                   moves on                       Abort: so does this one
//	at the destination Enter: the process has a pipe  Commit: the stream begins, or goes on
//
// The methods of a Host may be called from any goroutine.
package relay
