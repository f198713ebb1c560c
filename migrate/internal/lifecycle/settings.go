package lifecycle

import (
	"context"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// PrestageSettings runs the Prestage step of the process kinds in the skeletons that the inventory describes.
// It may be called after every round.
func PrestageSettings(ctx context.Context, p *kind.Prestaged, inventory *image.Image, shells []*parasite.Process) error {
	known := make(map[int]*image.Process, len(inventory.Processes))
	for i := range inventory.Processes {
		known[inventory.Processes[i].PID] = &inventory.Processes[i]
	}
	p.Open()
	kind.ReserveDescriptors(3 * len(inventory.Files))
	stageFiles(p, inventory)
	return parasite.Each(shells, func(i int) error {
		process := known[shells[i].PID()]
		for _, k := range processKinds {
			if process == nil || k.Prestage == nil || process.Shares&k.PartOf != 0 {
				continue
			}
			if err := k.Prestage(ctx, p, shells[i], process); err != nil {
				return fmt.Errorf("pre-staging %s of process %d: %w", k.Name, process.PID, err)
			}
		}
		return nil
	})
}
