package examine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/migrate"
)

const fixClock = "enable NTP on all hosts: timedatectl set-ntp true, or chrony"

// Unreached is the check of a cluster that cannot be asked.
func Unreached(err error) doctor.Check {
	return doctor.Cluster.Fail("start this host's agent and the coordinators, open their ports, or specify a coordinator with --server", "cannot reach a coordinator: %v", err)
}

// Cluster checks how the cluster looks from here, and this host's clock against a coordinator's.
func Cluster(ctx context.Context, client *api.Client) []doctor.Check {
	ahead, err := client.ClockAhead(ctx)
	if err != nil {
		return []doctor.Check{Unreached(err)}
	}
	checks := []doctor.Check{skew(ahead)}
	hosts, hostsErr := client.Hosts(ctx) // which waits for a leader
	status, err := client.Status(ctx)
	switch {
	case err != nil:
		return append(checks, Unreached(err))
	case hostsErr != nil:
		return append(checks, doctor.Cluster.Fail("start a majority of the coordinators and allow traffic between them on raft_port and http_port",
			"%s responds, but no leader is available: %v", status.Name, hostsErr))
	}
	return append(checks, members(status, hosts)...)
}

func skew(ahead time.Duration) doctor.Check {
	switch {
	case ahead > time.Second:
		return doctor.Time.Warn(fixClock, "the clock is %v ahead of a coordinator's", ahead.Round(time.Second))
	case ahead < -time.Second:
		return doctor.Time.Warn(fixClock, "the clock is %v behind a coordinator's", -ahead.Round(time.Second))
	}
	return doctor.Time.Pass("the clock agrees with a coordinator's to within a second")
}

func members(status api.Status, hosts []migrate.Host) []doctor.Check {
	var away, dead, silent []string
	for _, s := range status.Servers {
		if s.Voter && s.Status != "alive" {
			away = append(away, s.Name)
		}
	}
	versions := map[string][]string{status.Version: {"coordinator " + status.Name}}
	for _, h := range hosts {
		switch {
		case h.Status == "dead":
			dead = append(dead, h.Name)
		case h.Status == "left":
		case h.Kernel == "":
			silent = append(silent, h.Name)
		default:
			versions[h.Agent] = append(versions[h.Agent], h.Name)
		}
	}
	checks := []doctor.Check{doctor.Cluster.Pass("leader: %s; coordinators: %d, hosts: %d", status.Leader, len(status.Servers), len(hosts))}
	if len(away) > 0 {
		checks = append(checks, doctor.Cluster.Warn(`start them, or remove permanently lost ones with "migratectl servers rm"`, "unavailable coordinators: %s", some(away)))
	}
	if len(dead) > 0 {
		checks = append(checks, doctor.Cluster.Warn("run \"migratectl doctor\" on those hosts", "dead agents: %s", some(dead)))
	}
	if len(silent) > 0 {
		checks = append(checks, doctor.Cluster.Warn("allow traffic from the coordinators to these agents' grpc_port", "agents alive in gossip but not responding: %s", some(silent)))
	}
	if len(versions) > 1 {
		var each []string
		for _, v := range slices.Sorted(maps.Keys(versions)) {
			each = append(each, fmt.Sprintf("%.60s on %s", v, some(versions[v])))
		}
		checks = append(checks, doctor.Cluster.Warn("finish the upgrade; until then, migrations may be refused with "+string(migrate.CodeVersion), "versions differ: %s", some(each)))
	}
	return checks
}

// some are the first few of what may be thousands.
func some(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
