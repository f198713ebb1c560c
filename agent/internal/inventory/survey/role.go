package survey

import (
	"path"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// A process is an entry of a listing, with the facts that decide its role.
type process struct {
	*migrate.Process
	exe       string
	arguments []string
	cgroup    string    // empty unless systemd manages the host
	namespace string    // PID namespace
	streams   [3]string // targets of descriptors 0 to 2
	forked    bool      // it has not called execve since its fork

	parent     *process // nil if it is not listed
	classified bool
}

// runs reports whether the process runs one of these installed programs.
func (p *process) runs(programs []string) bool {
	return basesystem.Runs(p.exe, programs)
}

// classify sets the Role and PartOf of all processes of a host.
func classify(all []*process) {
	byPID, containers := make(map[int]*process), make(map[string]string)
	for _, p := range all {
		if byPID[p.PID] = p; p.IsContainer() && p.namespace != "" {
			containers[p.namespace] = p.Workload
		}
	}
	for _, p := range all {
		if p.parent, p.PartOf = byPID[p.PPID], containers[p.namespace]; p.PartOf == "" {
			p.placeByCgroup()
		}
	}
	markOperators(all)
	for _, p := range all {
		p.placeByParent()
	}
}

// placeByCgroup finds the base system and the units.
func (p *process) placeByCgroup() {
	unit, below := systemd.UnitOf(p.cgroup)
	service, isService := strings.CutSuffix(unit, ".service")
	programs := basesystem.LauncherPrograms(service)
	switch {
	case p.UID == 0 && p.runs(basesystem.RuntimePrograms):
		p.Role = migrate.RoleSystem
	case strings.HasPrefix(unit, "session-") && p.leadsSession():
		p.Role = migrate.RoleLogin
	case !isService, basesystem.Matches(basesystem.ManagerUnits, service) && below != "":
	case strings.HasPrefix(service, "user@"):
		unit, _ = systemd.UnitOf(below)
		if service, isService = strings.CutSuffix(unit, ".service"); unit == "init.scope" || isService && basesystem.Matches(basesystem.UserUnits, service) {
			p.Role = migrate.RoleSystem
		} else if isService {
			p.PartOf = migrate.UserUnitPrefix + unit
		}
	case basesystem.Matches(basesystem.ManagerUnits, service), basesystem.Matches(basesystem.Units, service), p.runs(programs):
		p.Role = migrate.RoleSystem
	case programs == nil:
		p.PartOf = migrate.UnitPrefix + unit
	}
}

// leadsSession reports login(1), or the sshd of a connection whose listener has been restarted.
func (p *process) leadsSession() bool {
	return p.PPID == 1 && p.UID == 0 && p.runs(basesystem.Gateways) && !strings.Contains(p.Command, "[listener]")
}

// placeByParent finds the rest of each login, parents first.
func (p *process) placeByParent() {
	if p.classified || p.parent == nil || p.Role != "" || p.PartOf != "" {
		return
	}
	p.classified = true
	parent := p.parent
	parent.placeByParent()
	switch inLogin := parent.Role == migrate.RoleLogin || parent.Role == migrate.RoleSystem && parent.runs(basesystem.Gateways); {
	case inLogin && (p.runs(basesystem.LoginPrograms) || p.isIdleShell()):
		p.Role = migrate.RoleLogin
	case inLogin && (parent.runs(basesystem.Gateways) || slices.ContainsFunc(p.streams[:], parent.leadsToUser)):
		p.Role = migrate.RoleInteractive
	case parent.Role == migrate.RoleSystem && p.forked && p.exe == parent.exe: // PAM has moved it to a session, as with crond
		p.Role = migrate.RoleSystem
	}
}

// isIdleShell reports a shell that reads commands from its standard input. A subshell is a job.
func (p *process) isIdleShell() bool {
	return p.runs(basesystem.Shells) && !p.forked && len(p.arguments) > 0 &&
		!slices.ContainsFunc(p.arguments[1:], func(a string) bool { return !strings.HasPrefix(a, "-") })
}

// leadsToUser reports a descriptor target that is a terminal, or a pipe or socket that this process of a login has as a standard stream.
func (p *process) leadsToUser(target string) bool {
	return strings.HasPrefix(target, "/dev/pts/") || strings.HasPrefix(target, "/dev/tty") || target == "/dev/console" ||
		(strings.HasPrefix(target, "pipe:") || strings.HasPrefix(target, "socket:")) && slices.Contains(p.streams[:], target)
}

// markOperators finds migratectl, the programs that run a drain with it, and those that read their output.
func markOperators(all []*process) {
	var marked []*process
	mark := func(p *process) {
		if p.Role != migrate.RoleSystem && !strings.HasPrefix(p.PartOf, migrate.ContainerPrefix) && !slices.Contains(marked, p) {
			p.Role, marked = migrate.RoleLogin, append(marked, p)
		}
	}
	for _, p := range all {
		if path.Base(p.exe) != "migratectl" {
			continue
		}
		mark(p)
		if !slices.ContainsFunc(p.arguments, func(a string) bool { return a == "drain" || a == "drains" }) {
			continue
		}
		// Any user can name a program so, which must not hide the processes of others.
		for up, n := p.parent, 0; up != nil && n < len(all) && (p.UID == 0 || up.UID == p.UID); up, n = up.parent, n+1 {
			mark(up)
		}
	}
	for i := 0; i < len(marked); i++ {
		for _, p := range all {
			if in := p.streams[0]; p.PartOf == marked[i].PartOf && strings.HasPrefix(in, "pipe:") && slices.Contains(marked[i].streams[1:], in) {
				mark(p)
			}
		}
	}
}
