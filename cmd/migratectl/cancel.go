package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newCancel(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "cancel ID",
		Short: "Cancel a migration and keep the process on the source",
		Long: `Cancels a migration that has not committed yet. The process keeps running on the
source, and the destination is cleaned up. A committed migration cannot be cancelled.`,
		Example: "  migratectl cancel 01jd2k4x",
		Args:    one("ID"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			r, err := client.Cancel(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return s.output(cmd).write(r, func(w io.Writer) {
				fmt.Fprintf(w, "Migration %s is cancelled: process %d keeps running on %s.\n", r.ID, r.PID, r.From)
			})
		}),
	}
}
