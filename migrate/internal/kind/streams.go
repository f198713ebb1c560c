package kind

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Relays are those who carry it (package agent/relay).
type Relays interface {
	// Here is how a stream that is at home on this host is found by others.
	Here() image.Relay
	// Holds reports a process that only keeps pipes open for them.
	Holds(pid int) bool
	// To is the stream that has the other end of a pipe, to another host; nil: none.
	To(pipe uint64) *image.Relay
	// Suspend has it stand still until a migration is decided, and says how the next host goes on with it.
	Suspend(migration string, pipe uint64) (*image.Relay, error)
	// Leave prepares one that is to begin with what a process has as fd, if a migration takes that process away.
	Leave(migration string, pid, fd int, input bool) (*image.Relay, error)
	// SuspendLife and LeaveLife do that for signals to a process, and what its end is told to: an empty process will stand in
	// for it.
	SuspendLife(migration string, pid int) (*image.Relay, error)
	LeaveLife(migration string, pid int) (*image.Relay, error)
	// LifeOf is what SuspendLife would return, as far as others may know it.
	LifeOf(pid int) *image.Relay
	// Abort undoes all that.
	Abort(migration string)
}

// Streams is what to do about standard streams; the zero value refuses.
type Streams struct {
	Migration string
	Stdio     migrate.Stdio
	Relays    Relays // nil: nobody can relay
}

// An Entrance takes over, at the destination, what leads out of the tree.
type Entrance interface {
	// Enter takes the end of a pipe over that the tree does not have, as a duplicate.
	Enter(relay image.Relay, end int) error
	// EnterLife prepares to pass signals on to a process, and to tell of its end. If there are users, signals reach their processes alone.
	EnterLife(relay image.Relay, pid int, users []uint32) error
	// GiveWay ends who stands in for a process that comes home, and has its id.
	GiveWay(ctx context.Context, life *image.Relay, pid int)
}

// LogDirectory is where detached processes write to.
const LogDirectory = "/var/log/pagurus/stdio"

// LetsGo reports whether the tree may go on without terminals and logs of others.
func (s *Streams) LetsGo() bool {
	return s.Stdio == migrate.StdioDetach || s.Stdio == migrate.StdioRelay && s.Relays != nil
}

// Hint is what to do if it may not.
func (s *Streams) Hint() string {
	if s.Stdio == migrate.StdioRefuse && s.Relays != nil {
		return "use --stdio relay to relay input and output, or --stdio detach to write output to a log file"
	}
	return "use --stdio detach to write output to a log file instead"
}

const withoutTerminal = "start the program with setsid and with its standard streams redirected to files"
