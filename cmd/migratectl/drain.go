package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newDrain(s *settings) *cobra.Command {
	var (
		req            api.DrainRequest
		o              = &req.Options
		detach, dryRun bool
	)
	cmd := &cobra.Command{
		Use:   "drain HOST",
		Short: "Move all processes away from a host, and let none move there",
		Long: `Marks a host, so that no process moves there any more, and moves each tree of
processes that is on it to the host that fits best, within the cluster's limits
and policies. What cannot move stays, and is named with the reason.

That is every process, the host's own daemons included, unless something would
start them again. Look at --dry-run first, and keep those that belong to the host
there by a policy: migratectl policy set daemons --command 'sshd|cron' --never

The coordinators do it, also when this command or their leader is gone:
"migratectl drains" tells how far it is, "migratectl undrain" ends it. To drain
a host once more tries again what has stayed.

Exit codes: 0 the host is empty, 2 something cannot move, 3 the deadline has come
or it was undone, 4 it goes on unwatched.`,
		Example: `  migratectl drain host-a --dry-run
  migratectl drain host-a
  migratectl drain host-a --max-parallel 4 --deadline 30m --to host-b,host-c
  migratectl drain host-a --mark-only`,
		Args: one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			if req.MaxParallel <= 0 || req.Within < 0 || o.MaxDowntime <= 0 {
				return errors.New("--max-parallel, --deadline and --max-downtime are above 0")
			}
			if dryRun {
				return s.foresee(cmd, client, args[0], req)
			}
			d, err := client.Drain(cmd.Context(), args[0], req)
			if err != nil {
				return refusedFor(err, api.CodeInvalid, api.CodeNotFound)
			}
			if !detach {
				progress := cmd.ErrOrStderr()
				if s.json {
					progress = io.Discard
				}
				if d, err = followDrain(cmd.Context(), client, d, progress); err != nil {
					return &exitError{exitUndecided, &hintError{err, fmt.Sprintf("the drain goes on: see \"migratectl drains\", or \"migratectl undrain %s\"", d.Host)}}
				}
			}
			if err := s.output(cmd).write(d, func(w io.Writer) { describeDrain(w, d) }); err != nil {
				return err
			}
			return drainOutcome(d)
		}),
	}
	flags := cmd.Flags()
	flags.IntVar(&req.MaxParallel, "max-parallel", api.DefaultDrainParallel, "how many move at a time")
	flags.DurationVar(&req.Within, "deadline", 0, "give up after so long; what is under way then goes on where it was")
	flags.StringSliceVar(&req.To, "to", nil, "the `HOSTS` to choose from (default all)")
	flags.BoolVar(&req.MarkOnly, "mark-only", false, "let no process move there, and move none away")
	flags.BoolVar(&detach, "detach", false, "do not wait")
	flags.BoolVar(&dryRun, "dry-run", false, "change nothing: tell what could move now; each is stopped for a moment, as by \"check\"")
	flags.DurationVar(&o.MaxDowntime, "max-downtime", migrate.DefaultMaxDowntime, "as for \"move\"")
	flags.BoolVar(&o.Strict, "strict", false, "give up a move rather than stand still for longer than --max-downtime")
	flags.Var((*bitRate)(&o.BandwidthBytes), "bandwidth", "limit of each move, as 500Mbit or 1Gbit")
	flags.BoolVar(&o.AllowDegraded, "allow-degraded", false, "accept what cannot be restored as it was, or would be started again here")
	addRequire(cmd, &req.Require)
	addPriority(cmd, &req.Priority)
	addCarry(cmd, o)
	addOutside(cmd, o)
	addPIDs(cmd, &o.PIDs)
	addUsers(cmd, o)
	cmd.MarkFlagsMutuallyExclusive("dry-run", "mark-only", "detach")
	cmd.MarkFlagsMutuallyExclusive("dry-run", "to")
	return cmd
}

// followDrain writes a line for each step of a drain, and returns it when it has ended.
func followDrain(ctx context.Context, client *api.Client, d migrate.Drain, progress io.Writer) (migrate.Drain, error) {
	for d.State == migrate.DrainRunning {
		for e, err := range client.Events(ctx, nil) {
			if hasCode(err, api.CodeEventsGone) {
				break // nothing is lost: each time the drain is asked for as a whole
			}
			if err != nil {
				return d, err
			}
			if e.Kind != api.EventBegin && (e.Kind != api.EventDrain || e.Name != d.Host) {
				continue
			}
			now, err := client.DrainOf(ctx, d.Host)
			if hasCode(err, api.CodeNotFound) {
				now, now.State = d, migrate.DrainUndone
			} else if err != nil {
				return d, err
			}
			if tellDrain(progress, d, now); now.State != migrate.DrainRunning {
				return now, nil
			}
			d = now
		}
	}
	return d, nil
}

func hasCode(err error, code string) bool {
	problem, ok := errors.AsType[*api.Error](err)
	return ok && problem.Code == code
}

// tellDrain writes what has happened in between.
func tellDrain(w io.Writer, before, now migrate.Drain) {
	for _, t := range now.Trees {
		if !slices.Contains(before.Trees, t) && t.Attempts > 0 {
			fmt.Fprintf(w, "[%d/%d] %d (%s) %s\n", now.Count(migrate.TreeMoved)+now.Count(migrate.TreeStays), len(now.Trees), t.PID, program(t.Command), fate(t))
		}
	}
	if now.Waiting != "" && now.Waiting != before.Waiting {
		fmt.Fprintln(w, "waiting:", oneLine(now.Waiting))
	}
}

func fate(t migrate.DrainedTree) string {
	switch t.State {
	case migrate.TreeMoving:
		return fmt.Sprintf("moves to %s in migration %s", t.To, t.Migration)
	case migrate.TreeMoved:
		return "has moved to " + t.To
	case migrate.TreeWaiting:
		return "is tried again: " + oneLine(t.Why)
	}
	return "stays: " + oneLine(t.Why)
}

// tally is how far a drain is.
func tally(d migrate.Drain) string {
	parts := phrases{fmt.Sprintf("%d moved", d.Count(migrate.TreeMoved))}
	add := func(state migrate.TreeState, word string) {
		parts.add(d.Count(state) > 0, "%d %s", d.Count(state), word)
	}
	add(migrate.TreeMoving, "moving")
	add(migrate.TreeWaiting, "waiting")
	add(migrate.TreeStays, "staying")
	return parts.String()
}

func describeDrain(w io.Writer, d migrate.Drain) {
	switch d.State {
	case migrate.DrainMarked:
		fmt.Fprintf(w, "No process moves to %s until \"migratectl undrain %s\".\n", d.Host, d.Host)
		return
	case migrate.DrainRunning:
		fmt.Fprintf(w, "Draining %s: see \"migratectl drains\".\n", d.Host)
		return
	case migrate.DrainDone:
		fmt.Fprintf(w, "Drained %s: %s.\n", d.Host, tally(d))
	default:
		fmt.Fprintf(w, "The drain of %s is %s: %s.\n", d.Host, d.State, tally(d))
	}
	if len(d.Trees) > 0 {
		fmt.Fprintln(w)
		listTrees(w, d.Trees)
	}
}

func listTrees(w io.Writer, trees []migrate.DrainedTree) {
	var rows [][]string
	for _, t := range trees {
		rows = append(rows, []string{fmt.Sprint(t.PID), program(t.Command), string(t.State), cmp.Or(t.To, "-"), cmp.Or(t.Migration, "-"), t.Why})
	}
	table(w, []string{"PID", "COMMAND", "STATE", "TO", "MIGRATION", "WHY"}, rows)
}

func drainOutcome(d migrate.Drain) error {
	switch stay := d.Count(migrate.TreeStays); {
	case d.State == migrate.DrainExpired:
		return &exitError{exitAborted, fmt.Errorf("the deadline has come before %s was drained", d.Host)}
	case d.State == migrate.DrainUndone:
		return &exitError{exitAborted, fmt.Errorf("%s was undrained meanwhile", d.Host)}
	case d.State == migrate.DrainDone && d.Overflows:
		return &exitError{exitRefused, fmt.Errorf("%s is not empty: one drain takes up %d trees of processes; drain it again", d.Host, migrate.MaxDrainedTrees)}
	case d.State == migrate.DrainDone && stay > 0:
		return &exitError{exitRefused, fmt.Errorf("%s is not empty: %s of processes cannot move", d.Host, plural(stay, "tree"))}
	}
	return nil
}

// foresee checks each tree of a host by itself.
func (s *settings) foresee(cmd *cobra.Command, client *api.Client, host string, req api.DrainRequest) error {
	list, err := client.Processes(cmd.Context(), host)
	if err != nil {
		return refusedFor(err, api.CodeNotFound)
	}
	d := migrate.Drain{Host: host, State: migrate.DrainDone, Trees: []migrate.DrainedTree{}}
	for _, p := range migrate.Roots(list.Processes) {
		c, err := client.Check(cmd.Context(), api.CheckRequest{PID: p.PID, From: host, To: migrate.AnyHost, Require: req.Require, Options: req.Options})
		if err != nil {
			return refused(err)
		}
		t := migrate.DrainedTree{PID: p.PID, Command: p.Command, State: migrate.TreeWaiting}
		if c.Movable {
			t.To = c.Placement[0].Host
		} else {
			t.State, t.Why = migrate.TreeStays, migrate.Briefly(c.Blockers)
		}
		d.Trees = append(d.Trees, t)
	}
	err = s.output(cmd).write(map[string]any{"trees": d.Trees}, func(w io.Writer) {
		fmt.Fprintf(w, "A drain of %s would move %d of %s, each perhaps to another host than it could now.\n\n", host, d.Count(migrate.TreeWaiting), plural(len(d.Trees), "tree"))
		listTrees(w, d.Trees)
	})
	if err == nil && d.Count(migrate.TreeStays) > 0 {
		return &exitError{exitRefused, nil}
	}
	return err
}
