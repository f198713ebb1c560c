package lifecycle

import (
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
)

// Adopt restores connections that their programs have closed.
//
// Deprecated: package target commits a migration.
func (a *Arrival) Adopt() (lost []error) { return netsock.RestoreOrphans(a.Orphans) }

// ActivateCallers activates loopback clients.
//
// Deprecated: package target commits a migration.
func (a *Arrival) ActivateCallers() (lost []error) { return netsock.ActivateClients(a.Callers) }

// Remember restores TIME-WAIT sockets.
//
// Deprecated: package target commits a migration.
func (a *Arrival) Remember() (lost []error) { return netsock.RestoreTimeWaits(&a.TimeWaits) }

// Watch adds inotify watches and fanotify marks.
//
// Deprecated: package target commits a migration.
func (a *Arrival) Watch(init int) (lost []error) {
	if len(a.Watches) > 0 {
		lost = a.Settle()
	}
	return append(lost, anon.RestoreWatches(a.Watches, kind.Namespace{Init: init})...)
}
