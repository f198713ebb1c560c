package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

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
	var back bool
	cmd := &cobra.Command{
		Use:   "undrain HOST",
		Short: "End a drain and make the host schedulable again",
		Long: `Ends the drain of a host, cancels its migrations in progress and makes the host
schedulable again. Migrated processes stay where they are.

With --move-back, each process that is still on the host the drain chose returns, with
its service addresses. The exit code is 3 if any of them fails to.`,
		Example: "  migratectl undrain host-a\n  migratectl undrain host-a --move-back",
		Args:    one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			before, _ := client.DrainOf(cmd.Context(), args[0]) // what goes wrong does again
			d, err := client.Undrain(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			if d.ID == "" && before.ID != "" { // the request was repeated, as its first answer was lost
				d, d.State = before, migrate.DrainUndone
			}
			u := undrained{Drain: d}
			if back {
				u.Back, err = moveBack(cmd.Context(), client, d, cmd.ErrOrStderr())
			}
			return cmp.Or(s.output(cmd).write(u, func(w io.Writer) {
				if d.ID == "" {
					fmt.Fprintf(w, "%s was not drained.\n", d.Host)
				} else {
					fmt.Fprintf(w, "%s is schedulable again.\n", d.Host)
				}
			}), err)
		}),
	}
	cmd.Flags().BoolVar(&back, "move-back", false, "migrate the drained processes back, with the drain's options")
	return cmd
}

// moveBack asks for all migrations, one after the other. The drain is gone by now, so whatever is left undone is named.
func moveBack(ctx context.Context, client *api.Client, d migrate.Drain, progress io.Writer) (all []migrate.Report, failed error) {
	for _, t := range d.Trees {
		if t.State != migrate.TreeMoved {
			continue
		}
		pid := cmp.Or(t.ToPID, t.PID)
		r, err := moveOneBack(ctx, client, d, t, pid)
		if r.ID != "" {
			all = append(all, r)
		}
		switch {
		case err != nil:
			fmt.Fprintf(progress, "%d (%s) on %s did not move back: %v\n", pid, program(t.Command), t.To, err)
			failed = &exitError{exitAborted, fmt.Errorf("some processes did not move back to %s", d.Host)}
		case r.ID == "":
			fmt.Fprintf(progress, "%d (%s) is no longer on %s\n", pid, program(t.Command), t.To)
		default:
			fmt.Fprintf(progress, "%d (%s) moved back from %s\n", pid, program(t.Command), t.To)
		}
	}
	return all, failed
}

// moveOneBack returns no migration if the process is gone.
func moveOneBack(ctx context.Context, client *api.Client, d migrate.Drain, t migrate.DrainedTree, pid int) (r migrate.Report, err error) {
	there, err := client.Processes(ctx, t.To)
	// Another one may have got its number since.
	same := func(p migrate.Process) bool {
		kept, clipped := strings.CutSuffix(t.Command, "...")
		return p.PID == pid && (program(p.Command) == program(t.Command) || clipped && strings.HasPrefix(p.Command, kept))
	}
	if err != nil || !slices.ContainsFunc(there.Processes, same) {
		return r, err
	}
	if d.Options.WithAddresses, err = takenAddresses(ctx, client, t); err != nil {
		return r, err
	}
	r, err = client.Move(ctx, api.MoveRequest{PID: pid, From: t.To, To: d.Host, Options: d.Options, Priority: d.Priority, Cause: "undrain of " + d.Host})
	if err != nil {
		return r, err
	}
	for now, err := range client.Watch(ctx, r.ID) {
		if err != nil {
			return r, fmt.Errorf("lost track of migration %s: %w", r.ID, err)
		}
		if r = now; r.State.Final() {
			break
		}
	}
	return r, outcome(r)
}

// takenAddresses returns the service addresses that a drain migrated for a tree's wildcard listeners and that are still with it.
func takenAddresses(ctx context.Context, client *api.Client, t migrate.DrainedTree) ([]netip.Addr, error) {
	r, err := client.Migration(ctx, t.Migration)
	if hasCode(err, api.CodeNotFound) { // the record has expired
		return nil, nil
	}
	if err != nil || len(r.Options.WithAddresses) == 0 {
		return nil, err
	}
	all, err := client.Addresses(ctx)
	return slices.DeleteFunc(r.Options.WithAddresses, func(taken netip.Addr) bool {
		return !slices.ContainsFunc(all, func(a migrate.Address) bool { return a.Prefix.Addr() == taken && a.Host == t.To && !a.Leaving })
	}), err
}
