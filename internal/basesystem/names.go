// Package basesystem recognizes the units and programs that belong to a host and not to its workloads.
package basesystem

import (
	"path"
	"slices"
	"strings"
)

// docs/drain-reference.md lists the names in this file, which are patterns of [path.Match].

// Units are the services of stock Debian, Ubuntu and Fedora servers and cloud images. All their processes belong to the base system.
var Units = strings.Fields(`
	systemd-journald systemd-journald@* systemd-udevd systemd-logind systemd-networkd systemd-networkd-wait-online systemd-resolved
	systemd-timesyncd systemd-timedated systemd-hostnamed systemd-localed systemd-machined systemd-oomd systemd-homed systemd-userdbd
	systemd-nsresourced systemd-mountfsd systemd-fsckd systemd-rfkill systemd-initctl systemd-ask-password-* systemd-tmpfiles-clean
	user-runtime-dir@* dbus dbus-broker polkit accounts-daemon rtkit-daemon packagekit uuidd

	networking ifup@* NetworkManager NetworkManager-dispatcher networkd-dispatcher dhcpcd dhcpcd@* wpa_supplicant ModemManager
	avahi-daemon firewalld rpcbind epmd rpc-statd rpc-gssd gssproxy nscd nslcd sssd sssd-kcm

	rsyslog syslog-ng auditd chrony chronyd ntp ntpd ntpsec abrtd abrt-journal-core abrt-oops abrt-xorg

	acpid irqbalance haveged rngd rng-tools rng-tools-debian smartd smartmontools mcelog rasdaemon mdmonitor multipathd iscsid
	dm-event lvm2-lvmpolld udisks2 upower thermald tuned fwupd watchdog

	unattended-upgrades apt-daily dnf-makecache fwupd-refresh motd-news logrotate man-db fstrim e2scrub_all e2scrub_reap
	dpkg-db-backup sysstat-collect sysstat-summary snapd

	cloud-init-hotplugd open-vm-tools vmtoolsd vgauth vgauthd hv-kvp-daemon hv-vss-daemon hv-fcopy-daemon hypervkvpd hypervvssd
	hypervfcopyd google-guest-agent google-guest-agent-manager google-osconfig-agent

	migrate-coordinator pagurus-pids
`)

// ManagerUnits belong to the base system with the commands that they run. Cgroups below them have containers and,
// under the first release, migrated processes.
var ManagerUnits = []string{"migrate-agent", "docker", "containerd", "podman"}

// Launchers are base services that start other people's programs. Only their own programs belong to the base system.
var Launchers = map[string][]string{
	"ssh": sshPrograms, "ssh@*": sshPrograms, "sshd": sshPrograms, "sshd@*": sshPrograms,
	"getty@*": gettyPrograms, "serial-getty@*": gettyPrograms, "console-getty": gettyPrograms, "container-getty@*": gettyPrograms,
	"cron": {"cron"}, "crond": {"crond"}, "cronie": {"crond"}, "anacron": {"anacron"}, "atd": {"atd"},
	"qemu-guest-agent": {"qemu-ga"}, "lxd-agent": {"lxd-agent"}, "incus-agent": {"incus-agent"},
	"walinuxagent": {"python3*"}, "waagent": {"python3*"},
	"amazon-ssm-agent": ssmPrograms, "snap.amazon-ssm-agent.amazon-ssm-agent": ssmPrograms,
}

// UserUnits are services that a user's own systemd instance starts for any login.
var UserUnits = strings.Fields(`dbus dbus-broker gpg-agent dirmngr keyboxd ssh-agent pipewire pipewire-pulse wireplumber`)

var (
	sshPrograms   = []string{"sshd", "sshd-session", "sshd-auth"}
	gettyPrograms = []string{"agetty", "getty", "login"}
	ssmPrograms   = []string{"amazon-ssm-agent", "ssm-agent-worker", "ssm-session-worker"}
	// RuntimePrograms belong to the base system in any cgroup if root runs them. Their containers count separately.
	RuntimePrograms = []string{"dockerd", "docker-proxy", "containerd", "containerd-shim*", "conmon", "aardvark-dns"}

	// Gateways start logins.
	Gateways = slices.Concat(sshPrograms, []string{"login", "ssm-session-worker"})
	// LoginPrograms do no work of their own in a login. Their children count separately.
	LoginPrograms = slices.Concat(Gateways, []string{"sudo", "su", "doas", "runuser", "sftp-server", "tmux", "screen"})
	// Shells are idle in a login unless they have a script.
	Shells = []string{"sh", "bash", "dash", "ash", "zsh", "zsh5", "ksh", "ksh93", "mksh", "fish", "csh", "tcsh"}
)

// programDirectories hold installed programs. A program with a known name anywhere else is somebody's workload.
var programDirectories = []string{"/usr/", "/bin/", "/sbin/", "/lib/", "/snap/", "/opt/"}

// Runs reports whether an executable is one of these installed programs.
func Runs(exe string, programs []string) bool {
	installed := slices.ContainsFunc(programDirectories, func(dir string) bool { return strings.HasPrefix(exe, dir) })
	return installed && Matches(programs, path.Base(exe))
}

// Matches reports whether a name matches one of the patterns.
func Matches(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		is, _ := path.Match(pattern, name) // the patterns are valid
		return is
	})
}

// LauncherPrograms returns nil unless a service is a launcher.
func LauncherPrograms(service string) []string {
	for pattern, programs := range Launchers {
		if Matches([]string{pattern}, service) {
			return programs
		}
	}
	return nil
}
