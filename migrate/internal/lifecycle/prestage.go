package lifecycle

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

func eachPrestage(step func(*kind.Prestage) error) error {
	for _, k := range treeKinds {
		if k.Prestage == nil {
			continue
		}
		if err := step(k.Prestage); err != nil {
			return err
		}
	}
	return nil
}

// WantsPrestage reports whether DumpPrestage is worth stopping the processes for.
func WantsPrestage(d *kind.TreeDump, pids []int) bool {
	return slices.ContainsFunc(treeKinds, func(k kind.Tree) bool { return k.Prestage != nil && k.Prestage.Wanted(d, pids) })
}

// DumpPrestage reads from stopped processes the state that can be built ahead of the freeze.
func DumpPrestage(d *kind.TreeDump, pids []int) (*image.Early, error) {
	early := &image.Early{}
	return early, eachPrestage(func(k *kind.Prestage) error { return k.Dump(d, pids, early) })
}

// CreatePrestaged builds the result of DumpPrestage on the destination.
func CreatePrestaged(ctx context.Context, p *kind.Prestaged, early *image.Early, inventory *image.Image) error {
	p.Received = early
	return eachPrestage(func(k *kind.Prestage) error { return k.Create(ctx, p, early, inventory) })
}

// ReconcilePrestaged discards the pre-staged state that the final image does not use.
func ReconcilePrestaged(p *kind.Prestaged, m *image.Image) error {
	return eachPrestage(func(k *kind.Prestage) error { return k.Reconcile(p, m) })
}
