package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// clusterStatus is the output of status.
type clusterStatus struct {
	api.Status
	Identity api.Identity     `json:"identity,omitzero"`
	Active   []migrate.Report `json:"active_migrations"`
	Drained  []string         `json:"drained_hosts"`

	fenced map[string]migrate.Report // by host: its FencedMigration, if the record can be read
}

func newStatus(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Summarize the cluster's health and activity",
		Long: `Shows the leader, coordinators, hosts, versions, your identity and the migrations in
progress. An alarm comes first if a fenced host still runs its copy of a process.
The exit code is 1 if no coordinator responds or the cluster has no leader.`,
		Args: cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) (err error) {
			ctx := cmd.Context()
			c := clusterStatus{Active: []migrate.Report{}, Drained: []string{}, fenced: map[string]migrate.Report{}}
			if c.Status, err = client.Status(ctx); err != nil {
				return err
			}
			if c.Leader == "" {
				err = errors.New("the cluster has no leader: start a majority of the coordinators")
			} else if err = c.loadActivity(ctx, client); err != nil {
				return err
			}
			return cmp.Or(s.output(cmd).write(c, c.print), err)
		}),
	}
}

func (c *clusterStatus) loadActivity(ctx context.Context, client *api.Client) error {
	c.Identity, _ = client.Identity(ctx) // older coordinators lack the route
	// In the order of progress, so that a migration that advances meanwhile is not missed.
	for _, state := range []migrate.State{
		migrate.StatePending, migrate.StatePreflight, migrate.StatePrecopy, migrate.StateFrozen, migrate.StatePrepared, migrate.StateCommitted,
	} {
		found, err := client.Migrations(ctx, api.Filter{State: state})
		if err != nil {
			return err
		}
		for _, r := range found {
			c.Active = append(slices.DeleteFunc(c.Active, func(old migrate.Report) bool { return old.ID == r.ID }), r)
		}
	}
	for _, h := range c.Hosts {
		if h.FencedCopies == 0 {
			continue
		}
		if r, err := client.Migration(ctx, h.FencedMigration); err == nil { // otherwise the alarm has no details
			c.fenced[h.Name] = r
		}
	}
	drains, err := client.Drains(ctx)
	for _, d := range drains {
		c.Drained = append(c.Drained, d.Host)
	}
	return err
}

func (c *clusterStatus) print(w io.Writer) {
	servers, hosts, versions := map[string][]string{}, map[string][]string{}, map[string]bool{}
	for _, s := range c.Servers {
		if !s.Voter {
			s.Status = "not voting"
		}
		servers[s.Status] = append(servers[s.Status], s.Name)
	}
	for _, h := range c.Hosts {
		hosts[h.Status], versions[h.Version] = append(hosts[h.Status], h.Name), true
		c.printAlarm(w, h)
	}
	field(w, "Leader", "%s", cmp.Or(c.Leader, "none"))
	field(w, "Coordinators", "%s", countByStatus(servers))
	field(w, "Hosts", "%s", countByStatus(hosts))
	field(w, "Versions", "migratectl %s; coordinator %s; agents %s", version(), c.Version, firstFew(slices.Sorted(maps.Keys(versions))))
	if c.Leader == "" {
		return
	}
	if id := c.Identity; id.Role == trust.RoleAgent || id.Role == trust.RoleViewer {
		field(w, "Identity", "%s %s (read-only)", id.Role, id.Name)
	} else if id.Role != "" {
		field(w, "Identity", "%s %s", id.Role, id.Name)
	}
	field(w, "Drained", "%s", firstFew(c.Drained))
	field(w, "Migrations", "%d in progress", len(c.Active))
	for _, r := range c.Active[max(0, len(c.Active)-10):] {
		fmt.Fprintf(w, "  %s  %s: %s from %s to %s\n", r.ID, r.State, name(r), r.From, r.To)
	}
}

func (c *clusterStatus) printAlarm(w io.Writer, h api.HostStatus) {
	if h.FencedCopies == 0 {
		return
	}
	fmt.Fprintf(w, "ALARM: %s was fenced, but still runs its copy from migration %s.\n", h.Name, oneLine(h.FencedMigration))
	if r, ok := c.fenced[h.Name]; ok {
		if r.State != migrate.StateLost {
			fmt.Fprintf(w, "  %s was told to resume %s, so TWO copies may be running.\n", r.From, name(r))
		}
		fmt.Fprintf(w, "  Save any work that you need, then stop the copy on %s, which arrived as PID %d.\n", h.Name, cmp.Or(r.ToPID, r.PID))
		fmt.Fprintln(w, "  Stop a unit or container through its manager.")
	}
	if h.FencedCopies > 1 {
		fmt.Fprintf(w, "  The agent's log on %s lists all %d such copies.\n", h.Name, h.FencedCopies)
	}
}

// countByStatus counts names by their status.
func countByStatus(groups map[string][]string) string {
	var parts []string
	for _, status := range slices.Sorted(maps.Keys(groups)) {
		parts = append(parts, fmt.Sprintf("%d %s (%s)", len(groups[status]), status, firstFew(groups[status])))
	}
	return firstFew(parts)
}

func firstFew(names []string) string {
	const most = 5
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
