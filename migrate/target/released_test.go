package target

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

// The list of temporary files survives a reboot into a newer release.
func TestReleasedTemporaryFiles(t *testing.T) {
	gate := compat.Gate{
		Files:  "journal/*/data/*.json",
		Check:  compat.CheckJSON[kept],
		Breaks: []compat.Break{compat.DroppedFrom("staging")},
	}
	t.Run("process", gate.Run)
	gate.Files, gate.Since = "journal-container/*/data/workloads/records/*/*/*.json", compat.Third
	t.Run("container", gate.Run)
}
