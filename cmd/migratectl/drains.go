package main

import (
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newDrains(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:     "drains [HOST]",
		Short:   "List drained hosts, or show whether one can be rebooted",
		Example: "  migratectl drains\n  migratectl drains host-a",
		Args:    cobra.MaximumNArgs(1),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			if len(args) == 1 {
				d, err := client.DrainOf(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				return s.output(cmd).write(d, func(w io.Writer) {
					listDrains(w, d)
					drainDetails(w, d)
				})
			}
			all, err := client.Drains(cmd.Context())
			if err != nil {
				return err
			}
			return s.output(cmd).write(api.Drains{Drains: all}, func(w io.Writer) { listDrains(w, all...) })
		}),
	}
}

func listDrains(w io.Writer, all ...migrate.Drain) {
	var rows [][]string
	for _, d := range all {
		rows = append(rows, []string{d.Host, string(d.State), d.Since.Local().Format(time.DateTime), d.By, tally(d), rebootable(d), d.Waiting})
	}
	table(w, []string{"HOST", "STATE", "SINCE", "BY", "TREES", "SAFE TO REBOOT", "WAITING"}, rows)
}
