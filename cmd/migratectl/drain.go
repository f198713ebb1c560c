package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newDrain(s *settings) *cobra.Command {
	var (
		req            api.DrainRequest
		o              = &req.Options
		detach, dryRun bool
		transferBoot   bool
	)
	cmd := &cobra.Command{
		Use:   "drain HOST",
		Short: "Migrate all processes off a host and report whether it can be rebooted",
		Long: `Marks a host as unschedulable and migrates each process tree on it to the best host,
within the cluster's limits and policies. Trees that cannot migrate stay, and are listed
with the cause and a remedy.

The base system's daemons, logins and idle shells stay and do not count. Containers and
systemd services stay unless --container, --unit or a policy with --automatic names
them. Anything else that stays makes the host unsafe to reboot, unless a policy allows it:
  migratectl policy set monitoring --unit node-exporter --restartable

Each service address and each --carry-directory migrates with the one workload that uses
it. An enabled unit is disabled on the host and enabled on its destination, so that the
next boot starts no second copy.

An empty host may still forward connections to its own address, or relay standard
streams. The drain then fails, or with --wait runs until they have ended.

The coordinators run the drain, so it continues if this command exits. Use "migratectl
drains" to see its status and "migratectl undrain" to end it. Draining again retries
the trees that stayed.

Exit codes: 0 the host is safe to reboot, 2 it is not, or its state is unknown,
3 the deadline passed or the drain was cancelled, 4 the drain continues unwatched,
5 a process was lost during post-copy, 6 a process moved but lost connections, files or signals.

With --dry-run, --detach or --mark-only, exit code 0 does not mean that the host is safe
to reboot, even with --wait. Never follow those with "&& reboot".`,
		Example: `  migratectl drain host-a --dry-run
  migratectl drain host-a
  migratectl drain host-a --pids auto --wait --deadline 1h && ssh host-a reboot
  migratectl drain host-a --unit redis-server --container web
  migratectl drain host-a --max-parallel 4 --deadline 30m --to host-b,host-c
  migratectl drain host-a --mark-only`,
		Args: one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			if err := checkMaxThrottle(cmd, o.MaxThrottle); err != nil {
				return err
			}
			if req.MaxParallel <= 0 || req.Within < 0 || o.MaxDowntime <= 0 {
				return errors.New("--max-parallel, --deadline and --max-downtime must be greater than 0")
			}
			// Coordinators of earlier releases transfer only on request, and may not know either field.
			o.TransferBoot, req.KeepBoot = transferBoot && cmd.Flags().Changed("transfer-boot"), !transferBoot
			// Releases document exit code 0 for these combinations, so they can only be warned about.
			if req.Wait && (dryRun || detach) {
				defer fmt.Fprintf(cmd.ErrOrStderr(), "warning: with --dry-run or --detach, this command does not wait, and exit code 0 does not mean that %s is safe to reboot\n", args[0])
			}
			if dryRun {
				return s.drainDryRun(cmd, client, args[0], req)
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
				if d, err = completeDrain(cmd.Context(), client, d, req, progress); err != nil {
					return &exitError{exitUndecided, &hintError{err, fmt.Sprintf("the drain continues: see \"migratectl drains\", or cancel it with \"migratectl undrain %s\"", d.Host)}}
				}
			}
			if err := s.output(cmd).write(d, func(w io.Writer) { describeDrain(w, d) }); err != nil {
				return err
			}
			return drainOutcome(d)
		}),
	}
	flags := cmd.Flags()
	flags.IntVar(&req.MaxParallel, "max-parallel", api.DefaultDrainParallel, "maximum number of concurrent migrations")
	flags.DurationVar(&req.Within, "deadline", 0, "give up after this long and abort the migrations in progress")
	flags.StringSliceVar(&req.To, "to", nil, "candidate destination `HOSTS` (default all)")
	flags.BoolVar(&req.MarkOnly, "mark-only", false, "mark the host unschedulable without migrating anything")
	flags.BoolVar(&detach, "detach", false, "start the drain and exit")
	flags.BoolVar(&req.Wait, "wait", false, "also wait until forwarded connections and relayed streams have ended")
	flags.BoolVar(&dryRun, "dry-run", false, "show what would migrate; briefly pauses each process, like \"check\"")
	flags.DurationVar(&o.MaxDowntime, "max-downtime", migrate.DefaultMaxDowntime, "downtime target for each migration")
	addConvergence(cmd, &o.Mode, &o.AutoConverge, &o.MaxThrottle)
	flags.BoolVar(&o.Strict, "strict", false, "abort a migration rather than exceed --max-downtime")
	flags.Var((*bitRate)(&o.BandwidthBytes), "bandwidth", "bandwidth limit per migration, such as 500Mbit or 1Gbit")
	addConsent(cmd, &o.Accept, &o.AllowDegraded)
	addRequire(cmd, &req.Require)
	addPriority(cmd, &req.Priority)
	addWorkloads(cmd, &o.Workloads, "also migrate")
	flags.BoolVar(&transferBoot, "transfer-boot", true, "if a unit starts at boot, make it start on its destination and not on the host")
	addCarry(cmd, o)
	addOutside(cmd, o)
	addIgnoreCPUFeatures(cmd, &o.IgnoreCPUFeatures)
	addPIDs(cmd, &o.PIDs)
	addUsers(cmd, o)
	cmd.MarkFlagsMutuallyExclusive("dry-run", "mark-only", "detach")
	cmd.MarkFlagsMutuallyExclusive("dry-run", "to")
	cmd.MarkFlagsMutuallyExclusive("mark-only", "wait")
	return cmd
}

// completeDrain follows a drain. If a process that started as it ended is all that is left, it drains again a few times.
func completeDrain(ctx context.Context, client *api.Client, d migrate.Drain, req api.DrainRequest, progress io.Writer) (migrate.Drain, error) {
	const rounds = 3
	for round := 1; ; round++ {
		var err error
		if d, err = followDrain(ctx, client, d, progress); err != nil {
			return d, err
		}
		if !d.Deadline.IsZero() {
			req.Within = max(time.Until(d.Deadline), 1)
		}
		if round == rounds || d.State != migrate.DrainDone || d.Overflows || countStaying(d) > 0 || d.Remaining == nil || d.Remaining.Processes == 0 {
			return d, nil
		}
		again, err := client.Drain(ctx, d.Host, req)
		if err != nil {
			return d, err
		}
		d = again
	}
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
			fmt.Fprintf(w, "[%d/%d] %s %s\n", now.Count(migrate.TreeMoved)+now.Count(migrate.TreeStays), len(now.Trees), treeName(t.PID, t.Command, t.Workload), fate(t))
		}
	}
	if now.Waiting != "" && now.Waiting != before.Waiting {
		fmt.Fprintln(w, "waiting:", oneLine(now.Waiting))
	}
}

// treeName names a tree by its PID and its container, unit or program.
func treeName(pid int, command, workload string) string {
	return fmt.Sprintf("%d (%s)", pid, cmp.Or(oneLine(workload), program(command)))
}

func fate(t migrate.DrainedTree) string {
	switch t.State {
	case migrate.TreeMoving:
		return fmt.Sprintf("is moving to %s (migration %s)", t.To, t.Migration)
	case migrate.TreeMoved:
		if wasLost(t) {
			return "was lost: " + oneLine(t.Why)
		}
		if t.Incomplete {
			return "has moved to " + t.To + ", but lost state"
		}
		return "has moved to " + t.To
	case migrate.TreeWaiting:
		return "will be retried: " + oneLine(t.Why)
	}
	return "stays: " + oneLine(t.Why)
}

// tally is how far a drain is.
func tally(d migrate.Drain) string {
	lost, incomplete := countLost(d), countIncomplete(d)
	parts := phrases{fmt.Sprintf("%d moved", d.Count(migrate.TreeMoved)-lost-incomplete)}
	parts.add(incomplete > 0, "%d incomplete", incomplete)
	parts.add(lost > 0, "%d lost", lost)
	add := func(state migrate.TreeState, word string) {
		parts.add(d.Count(state) > 0, "%d %s", d.Count(state), word)
	}
	add(migrate.TreeMoving, "moving")
	add(migrate.TreeWaiting, "waiting")
	add(migrate.TreeStays, "staying")
	return parts.String()
}

func listTrees(w io.Writer, trees []migrate.DrainedTree) {
	var rows [][]string
	for _, t := range trees {
		state := string(t.State)
		if wasLost(t) {
			state = "lost"
		} else if t.Incomplete {
			state = "incomplete"
		}
		rows = append(rows, []string{fmt.Sprint(t.PID), cmp.Or(t.Workload, program(t.Command)), state, cmp.Or(t.To, "-"), cmp.Or(t.Migration, "-"), t.Why})
	}
	table(w, []string{"PID", "COMMAND", "STATE", "TO", "MIGRATION", "REASON"}, rows)
}
