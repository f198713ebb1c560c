package migrate

import (
	"cmp"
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

// A group is a set of containers that migrate together. Its name is one of these prefixes, followed by the name of the Compose
// project or Podman pod. The group of a container that a systemd service runs, as Quadlet does, has the name of that unit.
const (
	ProjectPrefix = "project/"
	PodPrefix     = "pod/"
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
		if _, err := path.Match(p, ""); err != nil || name == "" || len(name) > 255 || !slices.Contains([]string{ContainerPrefix, UnitPrefix, ProjectPrefix, PodPrefix}, kind+"/") {
			errs = append(errs, fmt.Errorf("invalid workload %.70q: must be container/NAME, project/NAME, pod/NAME or unit/NAME.service, where NAME may contain * and ?", p))
		}
	}
	return errors.Join(errs...)
}

// IsContainer reports whether the process is the init of a container.
func (p Process) IsContainer() bool { return strings.HasPrefix(p.Workload, ContainerPrefix) }

// Matches reports whether one of the patterns matches the process's workload or its group.
func (p Process) Matches(patterns []string) bool {
	return MatchesWorkload(patterns, p.Workload) || MatchesWorkload(patterns, p.Group)
}

// Owner returns the name of the group, container or unit that the process leads or is part of, or "".
func (p Process) Owner() string { return cmp.Or(p.Group, p.Workload, p.PartOf) }

// IsGroup reports the name of a project or pod.
func IsGroup(name string) bool {
	return strings.HasPrefix(name, ProjectPrefix) || strings.HasPrefix(name, PodPrefix)
}

// WorkloadFlag returns the flag that selects a container, group or unit, quoted for a shell.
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
		return fmt.Sprintf("it belongs to %s, which is starting or stopping, or has no main process that the agent can migrate", strings.Replace(root.PartOf, "/", " ", 1))
	default:
		return ""
	}
	optedIn := func(part []Process) bool {
		return part[0].Matches(o.Workloads) || slices.ContainsFunc(policies, func(policy Policy) bool {
			_, matches := policy.Match.Find(part, host)
			return matches && policy.Automatic
		})
	}
	if !slices.ContainsFunc(Members(tree), func(part []Process) bool { return !optedIn(part) }) {
		return ""
	}
	name := tree[0].Owner()
	return fmt.Sprintf("%s is not opted in: use %s, or a policy with --automatic", strings.Replace(name, "/", " ", 1), WorkloadFlag(name))
}

// Members divides the tree of a group, as [Workloads] returns it, into those of its containers. Any other tree is its only member.
func Members(tree []Process) (members [][]Process) {
	start := 0
	for i := 1; i <= len(tree); i++ {
		if i == len(tree) || IsGroup(tree[i].Group) && tree[i].Group == tree[0].Group {
			members, start = append(members, tree[start:i]), i
		}
	}
	return members
}
