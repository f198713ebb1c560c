package main

import (
	"encoding/json"
	"errors"
	"io"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newWatch(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "watch ID",
		Short: "Follow a migration until it finishes",
		Long: `Shows a migration's progress until it has finished and both hosts have cleaned up, then
prints its timings. The exit code is that of the move: 0 done, 2 refused, 3 aborted.
Ctrl-C stops watching but does not cancel the migration.

With --json, the migration is printed as one line of JSON whenever it changes.`,
		Example: `  migratectl watch 01jd2k4x
  migratectl watch 01jd2k4x --json | jq .progress.dirty_rate_bytes`,
		Args: one("ID"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			d := newDisplay(cmd.ErrOrStderr(), s.json)
			defer d.end()
			each := json.NewEncoder(cmd.OutOrStdout())
			var last migrate.Report
			for r, err := range client.Watch(cmd.Context(), args[0]) {
				switch {
				case err != nil && cmd.Context().Err() != nil:
					return &exitError{exitUndecided, errors.New("interrupted: the migration continues")}
				case err != nil:
					return err
				}
				last = r
				d.show(r)
				if s.json {
					if err := each.Encode(r); err != nil {
						return err
					}
				}
			}
			d.end()
			if !s.json {
				if err := s.output(cmd).write(last, func(w io.Writer) { summarize(w, last) }); err != nil {
					return err
				}
			}
			return outcome(last)
		}),
	}
}
