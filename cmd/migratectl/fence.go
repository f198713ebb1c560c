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
		Short: "Declare a host dead so that its migrations can finish",
		Long: `After a migration commits or aborts, it waits indefinitely for both hosts, because an
unreachable host may still be running the process. Fence a host only after making sure
that it is not, for example by powering it off.

Without --yes, this command lists the migrations waiting for the host and the risk of
fencing it, and exits with code 2 if there are any. Undecided migrations need no fencing:
they time out, or can be stopped with "migratectl cancel".`,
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
					fmt.Fprintf(w, "No migration is waiting for %s.\n", host)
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
				err = &exitError{exitRefused, errors.New("nothing was changed: make sure that the host is powered off, then confirm with --yes")}
			}
			return err
		}),
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm that the host is powered off or its processes are dead")
	return cmd
}

// risk is what comes of fencing a host that a migration waits for.
func risk(r migrate.Report, host string) string {
	if risk := postCopyRisk(r, host); risk != "" {
		return risk
	}
	switch committed := r.State == migrate.StateCommitted; {
	case host == r.To && !r.State.Final(): // an armed migration can commit before the log says so
		return fmt.Sprintf("%s would resume the process from its frozen state. If %s is also running it, there will be TWO copies; any work it did there is lost.", r.From, host)
	case committed:
		return fmt.Sprintf("the process runs on %s. The copy on %s stays frozen until that host's agent returns; do not thaw it, or there will be two copies.", r.To, host)
	case host == r.From:
		return fmt.Sprintf("the process was to resume on %s and is lost with that host, unless its agent returns.", host)
	}
	return fmt.Sprintf("the process stays on %s. The partial copy on %s never runs and is removed when that host's agent returns.", r.From, host)
}
