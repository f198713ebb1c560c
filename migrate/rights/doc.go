// Package rights holds a destination to what some users may do there. An agent is root, and makes what an image says: who has taken
// the source over writes the image. With a [Limit] he gets no more by that than by a login as one of those users.
//
//	an image asks for              who judges
//	ids, priorities, sockets, ...  [Limit.Check], before anything is made: it refuses the kinds of files that it does not know
//	what is at a path              the kernel, on a thread that is the user's ([Limit.Do]): he may change it at any moment
//
// A nil *Limit is none: its methods allow everything, and act as the caller. They may be called from any goroutine.
package rights
