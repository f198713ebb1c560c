package lifecycle

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// stageFiles creates the files of fileStages, once.
func stageFiles(p *kind.Prestaged, inventory *image.Image) {
	if s := kind.StagedFilesOf(p); s.Inventory == nil {
		s.Begin(inventory)
		for _, k := range fileStages {
			k.Create(s)
		}
	}
}

// stageTable gives a skeleton its part of those files.
func stageTable(ctx context.Context, p *kind.Prestaged, shell *parasite.Process, process *image.Process) error {
	installed, err := kind.StagedFilesOf(p).Install(ctx, shell, process)
	for _, k := range fileStages {
		if installed && err == nil && k.Connect != nil {
			err = k.Connect(ctx, p, shell, process)
		}
	}
	if err != nil || p.NoFastPath {
		return err
	}
	return kind.StageChute(ctx, p, shell)
}

// adoptFiles keeps the pre-staged files that match the final image, and closes the others.
func adoptFiles(r *kind.TreeRestore) error {
	s := kind.StagedFilesOf(r.Prestaged)
	if s.Inventory == nil {
		return nil
	}
	// A table that became shared after the inventory may have been pre-staged for two processes.
	if r.Shares() {
		return s.Close()
	}
	s.Match(r.Image)
	for _, k := range fileStages {
		if err := k.Adopt(r, s); err != nil {
			return err
		}
	}
	return s.Close()
}
