package netsock

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// PrestageTCP creates idle connections on the destination during pre-copy.
var PrestageTCP = &kind.Prestage{
	Wanted: MayHaveEarly,
	Dump: func(d *kind.TreeDump, pids []int, into *image.Early) error {
		seen, err := LookEarly(d, pids)
		if err == nil {
			into.Connections = seen.Connections
		}
		return err
	},
	Create: func(_ context.Context, p *kind.Prestaged, from *image.Early, inventory *image.Image) error {
		return PrestagedConnections(p).makeFrom(kind.StagedFilesOf(p), from, inventory.Addresses)
	},
	Confirm:   ConfirmEarly,
	Reconcile: func(p *kind.Prestaged, m *image.Image) error { return PrestagedConnections(p).Keep(m) },
}

// PrestagedConnections returns the connections that PrestageTCP has created.
var PrestagedConnections = kind.PerPrestage(kind.Zero[EarlyConnections])
