package stdio

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Who has started a tree waits for its end, sends it signals, and may have it as a job of a terminal. Where streams lead back
// to it, an empty process stays in the place of the first one (parasite.Vacate): signals go on to the tree from there, and it ends as the
// first process does. It is a stream as others are, from which the tree gets signals.

// StandInName is what such a process is called.
const StandInName = "pagurus-away"

// remainState records what stays on the source.
type remainState struct {
	standsIn      bool         // a proxy process stays
	leftTerminals map[int]bool // controlling terminals that stay behind, by their devices
	interactive   int          // the device of the one that is relayed as a terminal; 0: none
	masters       []int        // of relayed terminals; see Close
}

// Close implements [io.Closer]. The masters stay open until the copy is gone: their end
// would send it SIGHUP, which would be forwarded to the migrated process.
func (s *remainState) Close() error {
	var errs []error
	for _, fd := range s.masters {
		errs = append(errs, unix.Close(fd))
	}
	s.masters = nil
	return errors.Join(errs...)
}

var remainsOf = kind.PerMigration(kind.Zero[remainState])

// settleStandIn has one stay, if it is worth it.
func settleStandIn(d *kind.TreeDump) (err error) {
	remainsOf(d).standsIn = false
	first := &d.Image.Processes[0]
	switch relays := d.Streams.Relays; {
	case relays == nil:
		return nil
	case d.Inspect: // who stands in for it at home has to give way there, whatever becomes of its streams
		d.Image.Life = relays.LifeOf(first.PID)
	case d.Streams.Stdio == migrate.StdioRelay:
		d.Image.Life, err = relays.SuspendLife(d.Streams.Migration, first.PID)
	}
	if err != nil || d.Image.Life != nil || !dumpedPipes(d).leaves {
		return err
	}
	if !canStandIn(first) {
		d.Warn(migrate.CodeDegraded, "", "the parent of process %d will see it as killed: a process with a seccomp filter or an exited main thread cannot leave a proxy process", first.PID)
		return nil
	}
	if d.Inspect {
		return nil
	}
	d.Image.Life, err = d.Streams.Relays.LeaveLife(d.Streams.Migration, first.PID)
	remainsOf(d).standsIn = err == nil
	return err
}

// canStandIn reports a process that has its first thread, and whose system calls are not filtered: that would hold for an empty one, too.
func canStandIn(p *image.Process) bool {
	t := &p.Threads[0]
	return p.Leader == nil && len(t.Filters) == 0 && !t.SeccompStrict && t.Dispatch.Mode == 0
}

// StandsIn reports whether an empty process is to stay here in the place of the first one of the image that was taken last.
func StandsIn(d *kind.TreeDump) bool { return remainsOf(d).standsIn }

// OutsideStreams decides what becomes of the pipes, terminals and logs that lead out of the tree.
var OutsideStreams = kind.Tree{
	Dump: func(d *kind.TreeDump) error {
		CheckTerminals(d)
		return errors.Join(settlePipes(d), settleTerminals(d), settleLogs(d), settleStandIn(d))
	},
	Restore: func(r *kind.TreeRestore) error {
		if err := enterTerminals(r); err != nil || r.Image.Life == nil || r.Entrance == nil {
			return err
		}
		return r.Entrance.EnterLife(*r.Image.Life, r.Image.Processes[0].PID, r.Rights.Users())
	},
}
