package migrate

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"

	"github.com/pagurus-project/pagurus/internal/podop"
)

// LocalTargetSuffix follows the ID of a migration whose source is also its destination, to name the destination's side
// in the agent. Only a Kubernetes pod migrates within a host, to get its name back.
const LocalTargetSuffix = "-in"

// A PodVolume is a persistent volume of a Kubernetes pod that is copied into an empty one of its replacement.
type PodVolume struct {
	Name string `json:"name"` // in the pod's spec
	// From and To are the names of the two PersistentVolumes, or their paths if they have the type hostPath. To is empty in a check.
	From string `json:"from"`
	To   string `json:"to,omitempty"`
}

const maxPodVolumes = 100

var isObjectName = regexp.MustCompile(`^[a-z0-9][-.a-z0-9]{0,252}$`).MatchString

func (v PodVolume) invalid() bool {
	valid := func(s string) bool { return isObjectName(s) || path.IsAbs(s) && path.Clean(s) == s && s != "/" }
	return !isObjectName(v.Name) || !valid(v.From) || v.To != "" && !valid(v.To)
}

func (o Options) validatePods() error {
	switch {
	case o.FromPod == "" && o.ToPod == "" && len(o.PodVolumes) == 0:
		return nil
	case !podop.ValidUID(o.FromPod) || o.ToPod != "" && !podop.ValidUID(o.ToPod) || o.FromPod == o.ToPod:
		return errors.New("from_pod and to_pod must be the UIDs of two Kubernetes pods")
	case len(o.PodVolumes) > maxPodVolumes || slices.ContainsFunc(o.PodVolumes, PodVolume.invalid):
		return fmt.Errorf("pod_volumes must be at most %d volumes, each with valid names or normalized absolute paths", maxPodVolumes)
	case o.Mode.Lazy() || o.DropConnections || o.CarryFiles != CarryNone || len(o.WithAddresses) > 0:
		return errors.New("a Kubernetes pod cannot migrate with post-copy, dropped connections, carried files or service addresses")
	}
	return nil
}
