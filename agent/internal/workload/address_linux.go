package workload

import (
	"fmt"
	"net/netip"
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

// BootWarnings reports the service addresses that an enabled unit binds to without waiting for them.
func (d *Description) BootWarnings(inventory *image.Image, service []netip.Prefix) (warnings []migrate.Finding) {
	if !d.enabled {
		return nil
	}
	for _, p := range service {
		a := p.Addr()
		if slices.Contains(d.awaited, a) || !slices.ContainsFunc(inventory.Files, func(f image.File) bool { return boundTo(&f) == a }) {
			continue
		}
		dir := migrate.ShellQuote("/etc/systemd/system/" + d.Instance.Name + ".d")
		hint := fmt.Sprintf("run on every host that has the unit: `mkdir -p %[1]s && printf '%%s\\n' '[Service]' "+
			"'ExecCondition=+migratectl address wait %[2]v --unit %%n' >>%[1]s/pagurus-address.conf && systemctl daemon-reload`", dir, a)
		warnings = append(warnings, migrate.Findingf(migrate.CodeSupervised, hint,
			"%s is enabled and binds to the service address %v, which is missing after a reboot until a coordinator confirms its owner", d.Instance.Name, a))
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
