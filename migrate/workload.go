package migrate

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
)

// A workload is a container or a systemd service. Its name is one of these prefixes, followed by the manager's name for it.
const (
	ContainerPrefix = "container/"
	UnitPrefix      = "unit/"
)

const maxWorkloadPatterns = 100

// UnitName returns the name of a service as a workload. The suffix .service is optional.
func UnitName(unit string) string {
	return UnitPrefix + strings.TrimSuffix(unit, ".service") + ".service"
}

// MatchesWorkload reports whether a workload's name matches one of the patterns, which are those of [path.Match].
func MatchesWorkload(patterns []string, name string) bool {
	return name != "" && slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := path.Match(pattern, name)
		return matches || pattern == name // a unit's name may contain backslashes
	})
}

func validateWorkloads(patterns ...string) error {
	var errs []error
	if len(patterns) > maxWorkloadPatterns {
		errs = append(errs, fmt.Errorf("too many containers and units: %d (maximum %d)", len(patterns), maxWorkloadPatterns))
	}
	for _, p := range patterns {
		kind, name, _ := strings.Cut(p, "/")
		if _, err := path.Match(p, ""); err != nil || name == "" || len(name) > 255 || kind+"/" != ContainerPrefix && kind+"/" != UnitPrefix {
			errs = append(errs, fmt.Errorf("invalid workload %.70q: must be container/NAME or unit/NAME.service, where NAME may contain * and ?", p))
		}
	}
	return errors.Join(errs...)
}

// IsContainer reports whether the process is the init of a container.
func (p Process) IsContainer() bool { return strings.HasPrefix(p.Workload, ContainerPrefix) }

// Excluded returns why drains and the balancer leave a tree on its host: it is a container or unit that neither
// the options nor a policy opts in. It returns nothing for any other tree.
func Excluded(tree []Process, host Labels, o Options, policies []Policy) string {
	if len(tree) == 0 || tree[0].Workload == "" || MatchesWorkload(o.Workloads, tree[0].Workload) {
		return ""
	}
	for _, policy := range policies {
		if _, matches := policy.Match.Find(tree, host); matches && policy.Automatic {
			return ""
		}
	}
	kind, name, _ := strings.Cut(tree[0].Workload, "/")
	return fmt.Sprintf("%s %s is not opted in: use --%s, or a policy with --automatic", kind, name, kind)
}
