package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// undrained is what undrain prints.
type undrained struct {
	migrate.Drain
	Back []migrate.Report `json:"back,omitempty"`
}

func newUndrain(s *settings) *cobra.Command {
	var (
		back    bool
		timeout time.Duration
	)
	cmd := &cobra.Command{
		Use:   "undrain HOST",
		Short: "End a drain and make the host schedulable again",
		Long: `Ends the drain of a host, cancels its migrations in progress and makes the host
schedulable again. Migrated processes stay where they are.

With --move-back, the command waits for the host to respond, as after a reboot. Each
process, container and unit that left during this or an earlier drain then returns with
the options and service addresses that it left with, unless it has migrated again.
Run the command again to retry those that failed.

Exit codes with --move-back: 0 all are back or have ended, 2 the host did not respond and
is still drained, 3 some did not move back, 4 a migration continues unwatched, 5 a
process was lost during post-copy, 6 all are back, but a migration was incomplete.`,
		Example: "  migratectl undrain host-a\n  migratectl undrain host-a --move-back",
		Args:    one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			if timeout < 0 || !back && cmd.Flags().Changed("timeout") {
				return errors.New("--timeout needs --move-back and must not be negative")
			}
			before, _ := client.DrainOf(cmd.Context(), args[0]) // what goes wrong does again
			deadline := time.Now().Add(timeout)
			if back && before.ID != "" {
				if _, err := awaitHost(cmd.Context(), client, args[0], deadline, cmd.ErrOrStderr()); err != nil {
					return &exitError{exitRefused, &hintError{err, args[0] + " is still drained"}}
				}
			}
			d, err := client.Undrain(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			if d.ID == "" && before.ID != "" { // the request was repeated, as its first answer was lost
				d, d.State = before, migrate.DrainUndone
			}
			u := undrained{Drain: d}
			if back {
				u.Back, err = returner{client, d, deadline, cmd.ErrOrStderr()}.moveAll(cmd.Context())
			}
			return cmp.Or(s.output(cmd).write(u, func(w io.Writer) {
				switch {
				case d.ID == "" && len(u.Back) > 0:
					fmt.Fprintf(w, "%s is already schedulable.\n", d.Host)
				case d.ID == "":
					fmt.Fprintf(w, "%s was not drained.\n", d.Host)
				default:
					fmt.Fprintf(w, "%s is schedulable again.\n", d.Host)
				}
			}), err)
		}),
	}
	cmd.Flags().BoolVar(&back, "move-back", false, "migrate the drained processes back, with the options that they left with")
	cmd.Flags().DurationVar(&timeout, "timeout", defaultJoinTimeout, "how long --move-back waits for hosts that do not respond")
	return cmd
}
