package task

import (
	"fmt"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Landlock refuses threads in a Landlock domain (landlock(7)), whose rules cannot be read or restored. It reads the
// domain with BPF, which other security modules do not see. [LandlockProbe] is the fallback.
var Landlock = kind.Process{
	Name:    "Landlock domains",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		if !d.Readers.Threads.ReadsLandlock() {
			return nil
		}
		for t := range d.Distinct(nil) {
			facts, ok := d.Facts(t.TID)
			if !ok {
				threads, err := d.Readers.Threads.Threads(d.Proc)
				if err != nil {
					return err
				}
				if facts, ok = threads[t.TID]; !ok {
					return fmt.Errorf("the BPF iterator skipped thread %d: %w", t.TID, kind.ErrTryAgain)
				}
			}
			if facts.Landlock {
				d.Block(migrate.CodeProcessState, "restart the program without its sandbox", "thread %d is in a Landlock domain", t.TID)
			}
		}
		return nil
	},
}
