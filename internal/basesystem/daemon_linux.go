package basesystem

import (
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
)

// IsDaemon reports init and the daemons of the base system, which no hint may advise to stop or to migrate.
// A process that cannot be inspected is not one.
func IsDaemon(pid int) bool {
	groups, _ := procfs.Process{PID: pid}.Read("cgroup")
	unit, below := systemd.UnitOf(systemd.Cgroup(groups))
	service, isService := strings.CutSuffix(unit, ".service")
	return IsVital(pid) || isService && (Matches(Units, service) || Matches(ManagerUnits, service) && below == "" || Runs(programOf(pid), LauncherPrograms(service)))
}

// IsVital reports the daemons whose restart would harm other services: init, D-Bus and the container runtimes.
func IsVital(pid int) bool {
	return pid == 1 || Runs(programOf(pid), append([]string{"dbus-daemon", "dbus-broker*"}, RuntimePrograms...))
}

func programOf(pid int) string {
	exe, _ := procfs.Process{PID: pid}.Link("exe")
	exe, _ = procfs.CutDeleted(exe)
	return exe
}

// IsService reports a service of the base system by its unit's name.
func IsService(unit string) bool {
	service := strings.TrimSuffix(unit, ".service")
	return strings.HasPrefix(unit, "systemd-") || Matches(Units, service) || Matches(ManagerUnits, service) || LauncherPrograms(service) != nil
}
