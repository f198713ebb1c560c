package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newMigrations(s *settings) *cobra.Command {
	var filter api.Filter
	cmd := &cobra.Command{
		Use:   "migrations",
		Short: "List migrations, oldest first",
		Example: `  migratectl migrations
  migratectl migrations --state ABORTED`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			state := string(filter.State)
			filter.State = migrate.State(strings.ToUpper(state))
			onlyIncomplete := filter.State == stateIncomplete
			if onlyIncomplete {
				filter.State = migrate.StateDone
			}
			if state != "" && !filter.State.Valid() {
				return fmt.Errorf("%q is not a migration state (examples: DONE, ABORTED, PRECOPY)", state)
			}
			client, _, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			list, err := client.Migrations(cmd.Context(), filter)
			if err != nil {
				return err
			}
			list = slices.DeleteFunc(list, func(r migrate.Report) bool { return onlyIncomplete && !incomplete(r) })
			return s.output(cmd).write(api.Migrations{Migrations: list}, func(w io.Writer) {
				var rows [][]string
				for _, r := range list {
					rows = append(rows, []string{
						r.ID, r.Created.Local().Format(time.DateTime), strconv.Itoa(r.PID), program(r.Command), r.From, r.To,
						stateName(r), duration(r.DowntimeMS), duration(r.TotalMS), why(r),
					})
				}
				table(w, []string{"ID", "CREATED", "PID", "COMMAND", "FROM", "TO", "STATE", "DOWNTIME", "TOTAL", "REASON"}, rows)
			})
		},
	}
	cmd.Flags().StringVar((*string)(&filter.State), "state", "", "show only migrations in this `STATE`; DONE includes INCOMPLETE")
	cmd.Flags().StringVar(&filter.Host, "host", "", "show only migrations from or to this `HOST`")
	cmd.Flags().IntVar(&filter.PID, "pid", 0, "show only migrations with this source `PID`")
	return cmd
}

// why is why a migration ended as it did, in a few words.
func why(r migrate.Report) string {
	if len(r.Blockers) == 0 {
		return r.Reason
	}
	var codes []string
	for _, f := range r.Blockers {
		codes = append(codes, string(f.Code))
	}
	return strings.Join(codes, ", ")
}
