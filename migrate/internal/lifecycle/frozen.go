package lifecycle

import (
	"context"
	"errors"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
)

// ErrBlocked means that a dump stopped because of the blockers in its findings.
var ErrBlocked = errors.New("the migration is blocked")

// A Cleanup lists what the source must undo after an abort, or remove after a commit.
type Cleanup struct {
	Connections netsock.Connections // to take out of repair mode
	Peeked      []Looked            // to restore the options of

	Dropped     netsock.Connections
	SocketFiles []image.SocketFile
	Segments    []int
	IPC         ipc.IPC
	PosixMemory []file.LeftFile
}

// A Journal records each change of DumpFrozen before it is made, so that a restarted agent can undo it.
type Journal interface {
	// SaveCleanup replaces the previous record.
	SaveCleanup(*Cleanup) error
	// SaveLocks records the locks of the image, which now includes in-flight files.
	SaveLocks(*image.Image) error
	// HoldPackets extends the packet hold to connections that were found in flight.
	HoldPackets() error
}

// DumpFrozen completes the image of Dump with connections, socket queues and in-flight
// descriptors. The tree must be frozen and its packets held.
func DumpFrozen(ctx context.Context, d *kind.TreeDump, pids []int, journal Journal) error {
	if err := confirmPrestaged(d); err != nil {
		return err
	}
	m := d.Image
	c := &Cleanup{
		Connections: netsock.ToHalt(d), Peeked: ToLookAt(m),
		SocketFiles: afunix.SocketFiles(m), Segments: ipc.Segments(m), IPC: ipc.IPCOf(m), PosixMemory: file.PosixMemory(d),
	}
	if err := journal.SaveCleanup(c); err != nil {
		return err
	}
	err := DumpQueues(ctx, d, func() error {
		c.Peeked = ToLookAt(m)
		return journal.SaveCleanup(c)
	})
	if err != nil {
		return err
	}
	if err := netsock.CheckPassed(d, m.Addresses, pids); err != nil {
		return err
	}
	if len(d.Blockers) > 0 {
		return ErrBlocked
	}
	if kind.HasPassed(m) {
		if err := prepareInFlight(d, c, journal); err != nil {
			return err
		}
	}
	if err := netsock.DumpDatagrams(d); err != nil {
		return err
	}
	if err := netsock.DumpConnections(d); err != nil {
		return err
	}
	if c.Dropped = netsock.TakeDropped(d, m); len(c.Dropped) == 0 {
		return nil
	}
	return journal.SaveCleanup(c)
}

// prepareInFlight releases the locks and holds the packets of files that were found in socket queues.
func prepareInFlight(d *kind.TreeDump, c *Cleanup, journal Journal) error {
	m := d.Image
	if file.HasPassedLocks(m) && !m.Checkpoint {
		if err := journal.SaveLocks(m); err != nil {
			return err
		}
		if err := file.ReleasePassedLocks(m); err != nil {
			return err
		}
	}
	connections, peeked := netsock.ToHalt(d), ToLookAt(m)
	if len(connections) == len(c.Connections) && len(peeked) == len(c.Peeked) {
		return nil
	}
	c.Connections, c.Peeked = connections, peeked
	if err := journal.SaveCleanup(c); err != nil {
		return err
	}
	return journal.HoldPackets()
}
