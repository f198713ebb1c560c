package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newEvents(s *settings) *cobra.Command {
	var after uint64
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Follow all changes in the cluster",
		Long: `Prints a line for each change to a migration, service address, drain, hook delivery,
setting or cluster member until interrupted. Events are delivered once and in order,
even across leader changes.

With --json, each line is a JSON object that includes the resource's new state.`,
		Example: `  migratectl events
  migratectl events --after 4711     # resume after event 4711
  migratectl events --json | jq -c 'select(.migration.state == "DONE")'`,
		Args: cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
			out := cmd.OutOrStdout()
			for e, err := range client.Events(cmd.Context(), either(cmd, "after", &after, nil)) {
				switch {
				case cmd.Context().Err() != nil:
					return nil // which is how it ends
				case err != nil:
				case s.json:
					err = json.NewEncoder(out).Encode(e)
				default:
					_, err = fmt.Fprintf(out, "%d  %s\n", e.ID, oneLine(tell(e)))
				}
				if err != nil {
					return err
				}
			}
			return nil
		}),
	}
	cmd.Flags().Uint64Var(&after, "after", 0, "start after the event with this `ID` (default: new events only)")
	return cmd
}

func tell(e api.Event) string {
	what := fmt.Sprint(e.Kind, " ", e.Name)
	switch {
	case e.Kind == api.EventBegin:
		return "start of event stream"
	case e.Removed:
		return what + ": removed"
	case e.Migration != nil:
		r := *e.Migration
		parts := phrases{fmt.Sprintf("%s: %s from %s to %s", what, name(r), r.From, r.To), stateName(r)}
		parts.add(r.Settled, "settled")
		parts.add(why(r) != "", "%s", why(r))
		return parts.String()
	case e.Address != nil && e.Address.Leaving:
		return what + ": being removed from " + e.Address.Host
	case e.Address != nil:
		return what + ": on " + e.Address.Host
	case e.Drain != nil:
		return fmt.Sprintf("%s: %s, %s", what, e.Drain.State, tally(*e.Drain))
	case e.Deliveries != nil:
		return what + ": " + lastDelivery(*e.Deliveries)
	case e.Member != nil:
		parts := phrases{what + ": " + e.Member.Status, "version " + e.Member.Version}
		parts.add(e.Member.Leads, "leads")
		return parts.String()
	case e.Kind == api.EventServers:
		return "servers: " + strings.Join(e.Servers, ", ")
	case e.Kind == api.EventLabels:
		return what + ": " + e.Labels.String()
	case e.Balancing != nil:
		return "balancing: " + balancerState(*e.Balancing)
	case e.Kind == api.EventLimits:
		return "limits: set"
	}
	return what + ": set"
}
