package membership

import (
	"path"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedClusterSecret(t *testing.T) {
	compat.Gate{
		Files:  path.Join("secrets", clusterSecret, clusterKey),
		Since:  compat.Third,
		Check:  compat.CheckJSON[Cluster],
		Breaks: []compat.Break{compat.Dropped},
	}.Run(t)
}
