package setup

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedEnrollment(t *testing.T) {
	compat.Gate{
		Files:  "enrollment/*/" + recordFile,
		Since:  compat.Third,
		Check:  compat.CheckJSON[Host],
		Breaks: []compat.Break{compat.Dropped},
	}.Run(t)
}
