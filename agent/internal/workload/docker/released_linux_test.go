package docker

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedSpec(t *testing.T) {
	compat.SpecGate[containerSpec]("journal-container", traits.Name()).Run(t)
}
