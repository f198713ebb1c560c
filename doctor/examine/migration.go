package examine

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// Migration checks what a move needs beyond running daemons: permission, another host and open
// page ports. local is the certificate of this host's agent; without one, any host is tested.
func Migration(ctx context.Context, client *api.Client, local trust.Claims) []doctor.Check {
	id, err := client.Identity(ctx)
	if err != nil {
		return []doctor.Check{doctor.Permission.Warn("upgrade the coordinators", "cannot test permission and the ports between hosts: %v", err)}
	}
	checks := []doctor.Check{permission(id, local.Enrolled)}
	host := local.Identity.Name
	hosts, err := client.Hosts(ctx)
	hosts = slices.DeleteFunc(hosts, func(h migrate.Host) bool { return h.Kernel == "" })
	switch scope, _ := trust.NewScope(id.Hosts, nil); {
	case err != nil:
		return append(checks, Unreached(err))
	case host != "" && scope.HasHost(host):
		if !slices.ContainsFunc(hosts, func(h migrate.Host) bool { return h.Name == host }) {
			return append(checks, doctor.Ports.Fail("start the agent and open its ports with the firewall commands", "the leader cannot reach the agent on %s", host))
		}
	case len(hosts) == 0:
		return append(checks, paths("", api.Paths{})...)
	default:
		host = hosts[0].Name
	}
	tested, err := client.Paths(ctx, host)
	if err != nil {
		return append(checks, doctor.Ports.Warn(rehearse, "cannot test the ports between hosts: %v", err))
	}
	return append(checks, paths(host, tested)...)
}

const rehearse = `test the path with "migratectl move --rehearse"`

// permission only warns about read-only access that the user has chosen.
func permission(id api.Identity, enrolled bool) doctor.Check {
	const denied = `"migratectl move" is denied here: %s %s has read-only access`
	switch {
	case id.Role == trust.RoleViewer:
		return doctor.Permission.Warn("use an operator certificate or token", denied, id.Role, id.Name)
	case id.Role == trust.RoleAgent && enrolled:
		return doctor.Permission.Warn(`run migratectl on a coordinator, or join again with a token from "migratectl join-token --role operator"`, denied, id.Role, id.Name)
	case id.Role == trust.RoleAgent:
		return doctor.Permission.Fail(`issue a certificate with "migratectl tls issue operator NAME"; use it with --server, --cert and --key, or add it to [operator] in agent.toml and restart the agent`,
			denied, id.Role, id.Name)
	case len(id.Hosts)+len(id.Users) > 0:
		return doctor.Permission.Pass("%s %s may migrate processes within its scope", id.Role, id.Name)
	}
	return doctor.Permission.Pass("%s %s may migrate any process", id.Role, id.Name)
}

func paths(host string, tested api.Paths) (checks []doctor.Check) {
	if tested.Peers == 0 {
		return []doctor.Check{doctor.Cluster.Warn(`start another agent, or add a host with "migratectl join-token"`, "a migration needs two live hosts")}
	}
	for _, p := range tested.Paths {
		for _, f := range p.Blockers {
			checks = append(checks, doctor.Ports.Fail(fmt.Sprintf(`%s; "migratectl doctor" on %s prints the commands`, f.Hint, p.To), "%s", f.Detail))
		}
		if p.Untested != "" {
			checks = append(checks, doctor.Ports.Warn(rehearse, "cannot test the path from %s to %s: %s", p.From, p.To, p.Untested))
		}
	}
	if len(checks) == 0 {
		checks = append(checks, doctor.Ports.Pass("TCP page ports are open in both directions between %s and %d of %d other hosts", host, len(tested.Paths)/2, tested.Peers))
	}
	return checks
}
