package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newShow(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "show ID",
		Short: "Show a migration's state, blockers and timings",
		Long: `Shows a running or finished migration. --json prints the same document as "move --json".
The exit code is 0 regardless of the migration's outcome; use "migratectl watch" to get
the exit code of the move.`,
		Example: "  migratectl show 01jd2k4x\n  migratectl show 01jd2k4x --json",
		Args:    one("ID"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			r, err := client.Migration(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return s.output(cmd).write(r, func(w io.Writer) { describe(w, r) })
		}),
	}
}

// describe writes all that is known of a migration.
func describe(w io.Writer, r migrate.Report) {
	fmt.Fprintf(w, "migration %s, %s, requested at %s\n", r.ID, stateName(r), r.Created.Local().Format(time.DateTime))
	if r.Terms.Cause != "" {
		fmt.Fprintln(w, "cause:", oneLine(r.Terms.Cause))
	}
	if p := r.Progress; p != nil {
		fmt.Fprintf(w, "round %d: %s\n", p.Round, speed(p))
	}
	fmt.Fprintln(w)
	summarize(w, r)
	for _, f := range r.Blockers {
		fmt.Fprintln(w, "blocker:", oneLine(f.String()))
	}
}
