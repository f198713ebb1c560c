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

// UserUnitPrefix begins [Process.PartOf] for a service of a user's own systemd instance, which cannot migrate as a unit.
const UserUnitPrefix = "user-unit/"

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

// WorkloadFlag returns the flag that selects a container or unit, quoted for a shell.
func WorkloadFlag(workload string) string {
	kind, name, _ := strings.Cut(workload, "/")
	return "--" + kind + " " + ShellQuote(name)
}

// Excluded returns why drains and the balancer leave a tree on its host. That is the case for a container or unit that neither
// the options nor a policy opts in, for a part of one, and for the host's own processes. It returns nothing for any other tree.
func Excluded(tree []Process, host Labels, o Options, policies []Policy) string {
	if len(tree) == 0 {
		return ""
	}
	switch root := tree[0]; {
	case root.Workload != "":
	case root.Role.Ignored():
		return "it belongs to the base system or to a login"
	case root.Role == RoleInteractive && o.Stdio != StdioDetach:
		return "it is attached to a login: end it, or use --stdio detach"
	case strings.HasPrefix(root.PartOf, UserUnitPrefix):
		return fmt.Sprintf("it belongs to the user service %s, which cannot migrate", strings.TrimPrefix(root.PartOf, UserUnitPrefix))
	case root.PartOf != "":
		return fmt.Sprintf("it belongs to %s, which has no main process to migrate", strings.Replace(root.PartOf, "/", " ", 1))
	default:
		return ""
	}
	if MatchesWorkload(o.Workloads, tree[0].Workload) {
		return ""
	}
	for _, policy := range policies {
		if _, matches := policy.Match.Find(tree, host); matches && policy.Automatic {
			return ""
		}
	}
	return fmt.Sprintf("%s is not opted in: use %s, or a policy with --automatic", strings.Replace(tree[0].Workload, "/", " ", 1), WorkloadFlag(tree[0].Workload))
}
