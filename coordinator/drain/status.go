package drain

import (
	"context"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate"
)

// WithRemaining asks the host of a drain that is not running what still depends on it.
func (k *Keeper) WithRemaining(ctx context.Context, d migrate.Drain) migrate.Drain {
	if d.State == migrate.DrainRunning {
		return d
	}
	// Processes first: one that leaves between the two queries must show up in one of them.
	processes, err := k.planner.Fleet.ProcessesOf(ctx, d.Host)
	left := k.remaining(ctx, d.Host, processes, err)
	d.Remaining, d.SafeToReboot = &left, left.SafeToReboot()
	return d
}

// remaining completes the result of listing a host's processes.
func (k *Keeper) remaining(ctx context.Context, host string, processes []migrate.Process, err error) migrate.Remaining {
	left := migrate.Remaining{Processes: len(processes), Addresses: k.planner.Scheduler.AddressesOf(host)}
	if err == nil {
		left.Connections, left.Streams, err = k.planner.Fleet.Forwarding(ctx, host)
	}
	if err != nil {
		left.Error = migrate.Clip(err.Error(), reasonBytes)
	}
	return left
}

// finish ends a drain that has no tree left to migrate, or notes what it waits for. It reports whether the drain is done.
func (k *Keeper) finish(ctx context.Context, d *migrate.Drain, processes []migrate.Process) bool {
	switch left := k.remaining(ctx, d.Host, processes, nil); {
	case left.Error != "":
		d.Waiting = "cannot list the connections that " + d.Host + " forwards: see its agent's log"
	case d.Wait && left.Connections+left.Streams > 0:
		d.Waiting = fmt.Sprintf("forwarded connections (%d) and relayed streams (%d) still depend on %s", left.Connections, left.Streams, d.Host)
	default:
		d.State, d.Remaining, d.SafeToReboot = migrate.DrainDone, &left, left.SafeToReboot()
	}
	return d.State == migrate.DrainDone
}

// WithFindings adds the findings of each tree's last migration.
func (k *Keeper) WithFindings(d migrate.Drain) migrate.Drain {
	for _, t := range d.Trees {
		r, _ := k.log.Record(t.Migration)
		report := r.Report()
		f := migrate.TreeFindings{PID: t.PID, Command: t.Command, Migration: t.Migration, Blockers: report.Blockers, Warnings: report.Warnings}
		if t.State == migrate.TreeMoved {
			for _, p := range r.Addresses {
				f.Addresses = append(f.Addresses, p.Addr())
			}
		}
		// A committed migration's reason names lost state. An aborted one's may add to its blockers.
		switch {
		case r.Reason == "":
		case t.State == migrate.TreeMoved:
			f.Warnings = append(f.Warnings, migrate.Finding{Code: migrate.CodeLost, Detail: r.Reason})
		case len(r.Blockers) > 0 && r.Reason != r.Blockers[0].Detail:
			f.Warnings = append(f.Warnings, migrate.Finding{Code: r.Blockers[0].Code, Detail: r.Reason})
		}
		if len(f.Blockers)+len(f.Warnings)+len(f.Addresses) > 0 {
			d.Findings = append(d.Findings, f)
		}
	}
	return d
}
