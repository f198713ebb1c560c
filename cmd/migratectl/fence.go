package main

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newFence(s *settings) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "fence HOST",
		Short: "Vouch that a host is lost for good, so that migrations end without it",
		Long: `Once a migration is decided it waits for both hosts, however long that takes: a
host that does not answer may still run the process. Only a person can know that
it does not, for instance by switching it off.

Without --yes this lists the migrations that wait for the host, and what it risks
to fence it; the exit code is 2 then. Those that are not decided yet end by
themselves, or by "migratectl cancel".`,
		Example: `  migratectl fence host-b
  migratectl fence host-b --yes`,
		Args: one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			all, err := client.Migrations(cmd.Context(), api.Filter{})
			if err != nil {
				return err
			}
			host := args[0]
			waiting := slices.DeleteFunc(all, func(r migrate.Report) bool { return !slices.Contains(r.Awaits, host) })
			for i := 0; i < len(waiting) && yes; i++ {
				if waiting[i], err = client.Fence(cmd.Context(), waiting[i].ID, host); err != nil {
					return err
				}
			}
			err = s.output(cmd).write(api.Migrations{Migrations: waiting}, func(w io.Writer) {
				if len(waiting) == 0 {
					fmt.Fprintf(w, "No migration waits for %s.\n", host)
				}
				for _, r := range waiting {
					if yes {
						fmt.Fprintf(w, "Migration %s of %s is %s: %s.\n", r.ID, name(r), r.State, oneLine(r.Reason))
					} else {
						fmt.Fprintf(w, "Migration %s of %s is %s: %s\n", r.ID, name(r), r.State, risk(r, host))
					}
				}
			})
			if err == nil && len(waiting) > 0 && !yes {
				err = &exitError{exitRefused, errors.New("nothing was done: make sure that the host is off, and say so with --yes")}
			}
			return err
		}),
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "the host is off, or its processes are gone for certain")
	return cmd
}

// risk is what comes of fencing a host that a migration waits for.
func risk(r migrate.Report, host string) string {
	switch committed := r.State == migrate.StateCommitted; {
	case committed && host == r.To:
		return fmt.Sprintf("%s would run it again, as it was at the freeze. If %s runs it, too, there are TWO of it; if it has run there, what it has done is lost.", r.From, host)
	case committed:
		return fmt.Sprintf("it runs on %s. The copy on %s stays frozen until that host's agent is back: do not thaw it, or there are two.", r.To, host)
	case host == r.From:
		return fmt.Sprintf("it was to go on on %s, and is lost with that host, unless its agent comes back.", host)
	}
	return fmt.Sprintf("it stays on %s. What was made ready on %s never runs, and goes when that host's agent is back.", r.From, host)
}
