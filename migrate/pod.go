package migrate

import (
	"errors"

	"github.com/pagurus-project/pagurus/internal/podop"
)

// LocalTargetSuffix follows the ID of a migration whose source is also its destination, to name the destination's side
// in the agent. Only a Kubernetes pod migrates within a host, to get its name back.
const LocalTargetSuffix = "-in"

func (o Options) validatePods() error {
	switch {
	case o.FromPod == "" && o.ToPod == "":
		return nil
	case !podop.ValidUID(o.FromPod) || o.ToPod != "" && !podop.ValidUID(o.ToPod) || o.FromPod == o.ToPod:
		return errors.New("from_pod and to_pod must be the UIDs of two Kubernetes pods")
	case o.Mode.Lazy() || o.DropConnections || o.CarryFiles != CarryNone || len(o.WithAddresses) > 0:
		return errors.New("a Kubernetes pod cannot migrate with post-copy, dropped connections, carried files or service addresses")
	}
	return nil
}
