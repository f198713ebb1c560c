package lifecycle

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// WantsPrestage reports whether DumpPrestage is worth stopping the processes for.
func WantsPrestage(d *kind.TreeDump, pids []int) bool {
	return slices.ContainsFunc(prestages, func(k kind.Prestage) bool { return k.Source != nil && k.Source.Wanted(d, pids) })
}

// DumpPrestage reads from stopped processes the state that can be built ahead of the freeze.
func DumpPrestage(d *kind.TreeDump, pids []int) (early *image.Early, err error) {
	early = &image.Early{}
	for _, k := range prestages {
		if k.Source != nil && err == nil {
			err = k.Source.Dump(d, pids, early)
		}
	}
	return early, err
}

func confirmPrestaged(d *kind.TreeDump) (err error) {
	for _, k := range prestages {
		if k.Source != nil && k.Source.Confirm != nil && err == nil {
			err = k.Source.Confirm(d)
		}
	}
	return err
}

// Prepare builds the state that the source has sent, or else that of the inventory. r is a restore of the inventory.
func Prepare(ctx context.Context, r *kind.TreeRestore, sent bool) (err error) {
	for _, k := range prestages {
		if k.Prepare != nil && (k.Source != nil) == sent && err == nil {
			err = k.Prepare(ctx, r)
		}
	}
	return err
}

// PrepareSkeleton follows Prepare, on the thread of the skeleton's tracer. r.Finished names the threads to finish.
func PrepareSkeleton(r *kind.ProcessRestore) (err error) {
	for _, k := range prestages {
		if k.InSkeleton != nil && err == nil {
			err = r.Run([]kind.Process{{Name: "pre-staged state", Restore: k.InSkeleton}})
		}
	}
	return err
}

func reconcile(r *kind.TreeRestore) (err error) {
	for _, k := range prestages {
		if k.Reconcile != nil && err == nil {
			err = k.Reconcile(r)
		}
	}
	return err
}
