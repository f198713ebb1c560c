package podman

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedSpec(t *testing.T) {
	compat.SpecGate[containerSpec]("journal-group", traits.Name()).Run(t)
}
