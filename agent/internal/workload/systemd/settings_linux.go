package systemd

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A unit waits for a service address with an ExecCondition that runs migratectl address wait. The placeholder's
// drop-in clears ExecCondition, so the wait never delays a migration.

var waitCommand = regexp.MustCompile(`migratectl address wait ([^;]*);`)

// awaitedAddresses returns the addresses that a unit's start waits for.
func (p properties) awaitedAddresses() (all []netip.Addr) {
	for _, command := range waitCommand.FindAllStringSubmatch(p["ExecCondition"], -1) {
		for word := range strings.FieldsSeq(command[1]) {
			text, _, _ := strings.Cut(word, "/")
			if a, err := netip.ParseAddr(text); err == nil {
				all = append(all, a.Unmap())
			}
		}
	}
	return all
}

// deciding reports a unit that is about to find out whether its address is on this host.
func (p properties) deciding() bool {
	return len(p.awaitedAddresses()) > 0 && (p["SubState"] == "condition" || p.stopped() && p["Job"] != "")
}

// addressWarnings reports the service addresses that an enabled unit binds to without waiting for them.
func (p properties) addressWarnings(inventory *image.Image, service []netip.Prefix) (warnings []migrate.Finding) {
	for _, prefix := range service {
		a := prefix.Addr()
		if slices.Contains(p.awaitedAddresses(), a) || !slices.ContainsFunc(inventory.Files, func(f image.File) bool { return boundTo(&f) == a }) {
			continue
		}
		dir := migrate.ShellQuote("/etc/systemd/system/" + p["Id"] + ".d")
		hint := fmt.Sprintf("run on every host that has the unit: `mkdir -p %[1]s && printf '%%s\\n' '[Service]' "+
			"'ExecCondition=+migratectl address wait %[2]v --unit %%n' >>%[1]s/pagurus-address.conf && systemctl daemon-reload`", dir, a)
		warnings = append(warnings, migrate.Findingf(migrate.CodeSupervised, hint,
			"%s is enabled and binds to the service address %v, which is missing after a reboot until a coordinator confirms its owner", p["Id"], a))
	}
	return warnings
}

// boundTo returns the local address of a server's socket, and the zero address for any other file.
func boundTo(f *image.File) netip.Addr {
	switch {
	case f.TCP != nil && f.TCP.State == tcprepair.Listen:
		return f.TCP.Local.Addr().Unmap()
	case f.UDP != nil:
		return f.UDP.Local.Addr().Unmap()
	}
	return netip.Addr{}
}

// directorySettings are the settings of systemd.exec(5) that name a unit's directories, and what each is relative to.
var directorySettings = map[string]string{
	"StateDirectory": "/var/lib", "CacheDirectory": "/var/cache", "LogsDirectory": "/var/log", "RuntimeDirectory": "/run",
	"ConfigurationDirectory": "/etc", "WorkingDirectory": "/", "ReadWritePaths": "/",
}

// directories returns the absolute paths of one of the directorySettings.
func (p properties) directories(setting string) (dirs []string) {
	for dir := range strings.FieldsSeq(p[setting]) {
		dirs = append(dirs, path.Join(directorySettings[setting], strings.TrimLeft(dir, "-+!")))
	}
	return dirs
}

// DeclaredDirectories returns the directories that the units in a listing name, by main PID.
func (Manager) DeclaredDirectories(ctx context.Context, list []migrate.Process) (map[int][]string, error) {
	var names, settings []string
	var pids []int
	for _, p := range list {
		if name, ok := strings.CutPrefix(p.Workload, migrate.UnitPrefix); ok && !p.Role.Ignored() {
			names, pids = append(names, name), append(pids, p.PID)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	for setting := range directorySettings {
		settings = append(settings, setting)
	}
	units, err := ShowAll(ctx, strings.Join(settings, ","), names)
	declared := make(map[int][]string)
	for i, p := range units {
		for setting := range directorySettings {
			declared[pids[i]] = append(declared[pids[i]], p.directories(setting)...)
		}
	}
	return declared, err
}
