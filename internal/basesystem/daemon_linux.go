package basesystem

import (
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
)

// IsDaemon reports init and the daemons of the base system, which no hint may advise to stop or to migrate.
// A process that cannot be inspected is not one.
func IsDaemon(pid int) bool {
	p := procfs.Process{PID: pid}
	exe, _ := p.Link("exe")
	exe, _ = procfs.CutDeleted(exe)
	groups, _ := p.Read("cgroup")
	unit, below := systemd.UnitOf(systemd.Cgroup(groups))
	service, isService := strings.CutSuffix(unit, ".service")
	return pid == 1 || Runs(exe, RuntimePrograms) || Runs(exe, busPrograms) ||
		isService && (Matches(Units, service) || Matches(ManagerUnits, service) && below == "" || Runs(exe, LauncherPrograms(service)))
}

var busPrograms = []string{"dbus-daemon", "dbus-broker*"}

// IsService reports a service of the base system by its unit's name.
func IsService(unit string) bool {
	service := strings.TrimSuffix(unit, ".service")
	return strings.HasPrefix(unit, "systemd-") || Matches(Units, service) || Matches(ManagerUnits, service) || LauncherPrograms(service) != nil
}
