package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newDrains(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:     "drains [HOST]",
		Short:   "List the hosts that are drained, or what has become of the processes of one",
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
					fmt.Fprintln(w)
					listTrees(w, d.Trees)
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
		rows = append(rows, []string{d.Host, string(d.State), d.Since.Local().Format(time.DateTime), d.By, tally(d), d.Waiting})
	}
	table(w, []string{"HOST", "STATE", "SINCE", "BY", "TREES", "WAITING"}, rows)
}
