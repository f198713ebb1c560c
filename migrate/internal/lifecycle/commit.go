package lifecycle

import (
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
)

// A Commit supplies the destination's part of BeforeThaw.
type Commit struct {
	Repeated  bool // an earlier attempt may have stopped halfway
	Prestaged *kind.Prestaged
	Namespace kind.Namespace
	// FillQueues fills the listeners' accept queues, and PublishFiles renames the carried
	// files into place. Both return what was lost.
	FillQueues, PublishFiles func() []error
}

// BeforeThaw makes the restored state visible. A failure does not keep the process from
// running: each step reports its losses to lose. Until the thaw, [Arrival.Withdraw] undoes it.
func BeforeThaw(a *Arrival, c Commit, lose func([]error)) {
	if c.Repeated {
		lose(a.Mend())
	}
	lose(netsock.FinishTuns(a.Tuns))
	lose(a.Arrive(netsock.PrestagedConnections(c.Prestaged)))
	lose(netsock.RestoreOrphans(a.Orphans))
	lose(c.FillQueues())
	lose(netsock.ActivateClients(a.Callers)) // their peers are in the accept queues
	lose(netsock.Reconnect(a.Handshakes))
	lose(c.PublishFiles())
	lose(file.TakeWriteLeases(a.Leases))
	if len(a.Watches) > 0 { // a watch would report the removal of the staging directories
		lose(a.Settle())
	}
	lose(anon.RestoreWatches(a.Watches, c.Namespace))
}

// AfterThaw does the work that need not add to the downtime. It may be repeated.
func AfterThaw(a *Arrival, lose func([]error)) {
	lose(a.Settle())
	for _, err := range netsock.RestoreTimeWaits(&a.TimeWaits) {
		lose([]error{kind.Minor(err)})
	}
}
