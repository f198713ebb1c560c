package systemd

import "strings"

// ScopeAnchor is the name of the idle process that keeps the scope of migrated processes alive.
const ScopeAnchor = "pagurus-scope"

// Cgroup returns the path in the unified hierarchy from the text of /proc/PID/cgroup, or "".
func Cgroup(text []byte) string {
	for line := range strings.Lines(string(text)) {
		if path, ok := strings.CutPrefix(line, "0::"); ok {
			return strings.TrimSpace(path)
		}
	}
	return ""
}

// UnitOf returns the first unit in a cgroup path that is not a slice, and the path below it.
func UnitOf(cgroup string) (unit, below string) {
	for below = strings.TrimPrefix(cgroup, "/"); below != ""; {
		if unit, below, _ = strings.Cut(below, "/"); !strings.HasSuffix(unit, ".slice") {
			return unit, below
		}
	}
	return "", ""
}

// ServiceOf returns the system service that contains a cgroup, and the path below it. A user's manager does not count.
func ServiceOf(cgroup string) (service, below string) {
	unit, below := UnitOf(cgroup)
	if !strings.HasSuffix(unit, ".service") || strings.HasPrefix(unit, "user@") || strings.HasPrefix(cgroup, "/"+unit) {
		return "", ""
	}
	return unit, below
}
