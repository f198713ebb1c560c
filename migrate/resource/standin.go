package resource

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Who has started a tree waits for its end, sends it signals, and may have it as a job of a terminal. Where streams lead back
// to it, an empty process stays in the place of the first one (parasite.Vacate): signals go on to the tree from there, and it ends as the
// first process does. It is a stream as others are, from which the tree gets signals.

// StandInName is what such a process is called.
const StandInName = "pagurus-away"

// settleStandIn has one stay, if it is worth it.
func (d *TreeDump) settleStandIn() (err error) {
	d.standsIn = false
	first := &d.image.Processes[0]
	switch relays := d.streams.Relays; {
	case relays == nil:
		return nil
	case d.Inspect: // who stands in for it at home has to give way there, whatever becomes of its streams
		d.image.Life = relays.LifeOf(first.PID)
	case d.streams.Stdio == migrate.StdioRelay:
		d.image.Life, err = relays.SuspendLife(d.streams.Migration, first.PID)
	}
	if err != nil || d.image.Life != nil || !d.leaves {
		return err
	}
	if !canStandIn(first) {
		d.Warn(migrate.CodeDegraded, "", "the parent of process %d will see it as killed: a process with a seccomp filter or an exited main thread cannot leave a proxy process", first.PID)
		return nil
	}
	if d.Inspect {
		return nil
	}
	d.image.Life, err = d.streams.Relays.LeaveLife(d.streams.Migration, first.PID)
	d.standsIn = err == nil
	return err
}

// canStandIn reports a process that has its first thread, and whose system calls are not filtered: that would hold for an empty one, too.
func canStandIn(p *image.Process) bool {
	t := &p.Threads[0]
	return p.Leader == nil && len(t.Filters) == 0 && !t.SeccompStrict && t.Dispatch.Mode == 0
}

// StandsIn reports whether an empty process is to stay here in the place of the first one of the image that was taken last.
func (d *TreeDump) StandsIn() bool { return d.standsIn }

// An Entrance takes over, at the destination, what leads out of the tree.
type Entrance interface {
	// Enter takes the end of a pipe over that the tree does not have, as a duplicate.
	Enter(relay image.Relay, end int) error
	// EnterLife prepares to pass signals on to a process, and to tell of its end. If there are users, signals reach their processes alone.
	EnterLife(relay image.Relay, pid int, users []uint32) error
	// GiveWay ends who stands in for a process that comes home, and has its id.
	GiveWay(ctx context.Context, life *image.Relay, pid int)
}
