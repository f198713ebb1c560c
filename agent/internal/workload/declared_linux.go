package workload

import (
	"context"
	"fmt"
	"net/netip"
	"path"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// A PublishedPort is an endpoint of the host that leads to a container.
type PublishedPort struct {
	At  netip.AddrPort
	UDP bool
}

// PublishedPorts returns those of a Docker container. It returns nothing for any other process.
func PublishedPorts(ctx context.Context, pid int) (all []PublishedPort, err error) {
	f, err := ContainerOf(ctx, pid)
	if err != nil || f == nil || f.Manager != Docker {
		return nil, err
	}
	var c dockerInspection
	if _, err := dockerFind(ctx, "/containers/"+f.ID+"/json", &c); err != nil {
		return nil, err
	}
	for port, bindings := range c.NetworkSettings.Ports {
		for _, b := range bindings {
			host := field[string](b, "HostIp")
			if strings.Contains(host, ":") {
				host = "[" + host + "]"
			}
			at, err := netip.ParseAddrPort(host + ":" + field[string](b, "HostPort"))
			if err != nil {
				return nil, fmt.Errorf("reading the published ports of container %s: %w", f.Name, err)
			}
			all = append(all, PublishedPort{at, strings.HasSuffix(port, "/udp")})
		}
	}
	return all, nil
}

// directorySettings are the settings of systemd.exec(5) that name a unit's directories, and what each is relative to.
var directorySettings = map[string]string{
	"StateDirectory": "/var/lib", "CacheDirectory": "/var/cache", "LogsDirectory": "/var/log", "RuntimeDirectory": "/run",
	"ConfigurationDirectory": "/etc", "WorkingDirectory": "/", "ReadWritePaths": "/",
}

// DeclaredDirectories returns the directories that the units in a listing name, by main PID.
func DeclaredDirectories(ctx context.Context, list []migrate.Process) (map[int][]string, error) {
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
	units, err := showAll(ctx, strings.Join(settings, ","), names)
	declared := make(map[int][]string)
	for i, p := range units {
		for setting, base := range directorySettings {
			for dir := range strings.FieldsSeq(p[setting]) {
				declared[pids[i]] = append(declared[pids[i]], path.Join(base, strings.TrimLeft(dir, "-+!")))
			}
		}
	}
	return declared, err
}
