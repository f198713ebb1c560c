package drain

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// WithRemaining asks the host of a drain that is not running what still depends on it.
func (k *Keeper) WithRemaining(ctx context.Context, d migrate.Drain) migrate.Drain {
	if d.State == migrate.DrainRunning {
		return d
	}
	left, _ := k.remaining(ctx, d)
	d.Remaining, d.SafeToReboot = &left, left.SafeToReboot()
	return d
}

// errNoSurvey is the state of a host whose agent is of an earlier release.
var errNoSurvey = errors.New("its agent is too old to report what a boot would start; upgrade it")

// remaining asks a host what depends on it. The error is also in the result.
func (k *Keeper) remaining(ctx context.Context, d migrate.Drain) (left migrate.Remaining, err error) {
	history, r := k.planner.Scheduler.Records(), k.rulesOf(d)
	left.Addresses = k.planner.Scheduler.AddressesOf(d.Host)
	// Processes first: one that leaves between the two queries must show up in one of them.
	s, err := k.planner.Fleet.Survey(ctx, d.Host, fleet.Questions{Addresses: left.Addresses, Boot: true, Departed: departedUnits(history, d.Host)})
	if err == nil {
		left.Connections, left.Streams, err = k.planner.Fleet.Forwarding(ctx, d.Host)
	}
	if err == nil && !s.Answered {
		err = errNoSurvey
	}
	trees := migrate.Workloads(s.Processes)
	for _, tree := range trees {
		if !r.restartable(tree) {
			left.Processes += len(tree)
		} else if len(left.Restartable) < maxListed {
			left.Restartable = append(left.Restartable, migrate.Clip(nameOf(tree[0]), commandBytes))
		}
	}
	for _, b := range s.BootStarts[:min(len(s.BootStarts), maxListed)] {
		left.Blockers = append(left.Blockers, migrate.Findingf(migrate.CodeSupervised, fmt.Sprintf("on %s, run \"%s\"", d.Host, b.Remedy),
			"%s has left %s, but a boot would start a second copy: %s", strings.Replace(b.Workload, "/", " ", 1), d.Host, b.Reason))
	}
	if err != nil {
		left.Error = migrate.Clip(err.Error(), reasonBytes)
		return left, err
	}
	for _, p := range left.Addresses {
		if _, evidence := r.claimants(trees, s, p.Addr()); evidence >= fleet.Recent {
			continue // it serves a tree that is still here
		}
		if gone, ok := leftBehindBy(history, d.Host, p.Addr()); ok && k.mayStillRun(ctx, gone) {
			hint := fmt.Sprintf("run \"migratectl address rm %v && migratectl address add %v --host %s\", or only remove it if it has no clients", p.Addr(), p, gone.To)
			left.Blockers = append(left.Blockers, migrate.Findingf(migrate.CodeAddressStays, hint,
				"service address %v is still on %s, but process %d (%s), which listened on it, has moved to %s", p.Addr(), d.Host, gone.PID, migrate.Program(gone.Command), gone.To))
		}
	}
	return left, nil
}

// maxListed bounds the lists in a Remaining, which is stored.
const maxListed = 100

// mayStillRun reports false only if the destination of a migration answers and does not have its tree.
func (k *Keeper) mayStillRun(ctx context.Context, r migrate.Record) bool {
	there, err := k.planner.Fleet.ProcessesOf(ctx, r.To)
	return err != nil || slices.ContainsFunc(there, func(p migrate.Process) bool {
		return p.PID == pidAfter(r) || p.Matches(r.Options.Workloads)
	})
}

// finish ends a drain that has no tree left to migrate, or notes what it waits for. It reports whether the drain is done.
func (k *Keeper) finish(ctx context.Context, d *migrate.Drain) bool {
	ctx, cancel := untilDeadline(ctx, d)
	defer cancel()
	switch left, err := k.remaining(ctx, *d); {
	case err != nil && !errors.Is(err, errNoSurvey):
		d.Waiting = left.Error
	case d.Wait && left.Connections+left.Streams > 0:
		d.Waiting = fmt.Sprintf("forwarded connections (%d) and relayed streams (%d) still depend on %s", left.Connections, left.Streams, d.Host)
	default:
		d.State, d.Remaining, d.SafeToReboot = migrate.DrainDone, &left, left.SafeToReboot()
	}
	return d.State == migrate.DrainDone
}

// Warnings names each directory that a drain does not carry because it has left the host earlier.
func (k *Keeper) Warnings(d migrate.Drain) (warnings []migrate.Finding) {
	if len(d.Options.CarryDirectories) == 0 {
		return nil
	}
	gone := carriedAway(k.planner.Scheduler.Records(), d.Host)
	for _, dir := range d.Options.CarryDirectories {
		if r, ok := gone[dir]; ok && !strings.HasPrefix(r.Key, KeyPrefix+d.ID+"/") {
			warnings = append(warnings, migrate.Findingf(migrate.CodeDirectoryOwner, "no action is needed unless another workload on "+d.Host+" uses that directory",
				"%s has no effect: migration %s has already carried it to %s, and the copy on %s is stale", migrate.CarryDirectoryFlag(dir), r.ID, r.To, d.Host))
		}
	}
	return warnings
}

// WithFindings adds the drain's warnings, and the findings of each tree's last migration.
func (k *Keeper) WithFindings(d migrate.Drain) migrate.Drain {
	service := k.planner.Scheduler.AddressesOf(d.Host)
	obsolete := func(f migrate.Finding) bool { // the address has migrated with another tree
		return f.Code == migrate.CodeAddressStays && !slices.ContainsFunc(service, func(p netip.Prefix) bool { return leavesBehind(f, p.Addr()) })
	}
	d.Trees, d.Warnings = slices.Clone(d.Trees), k.Warnings(d)
	for i, t := range d.Trees {
		r, _ := k.log.Record(t.Migration)
		report := r.Report()
		f := migrate.TreeFindings{PID: t.PID, Command: t.Command, Migration: t.Migration, Blockers: report.Blockers, Warnings: slices.DeleteFunc(slices.Clone(report.Warnings), obsolete)}
		if t.State == migrate.TreeMoved {
			f.Incomplete = t.Incomplete || report.Incomplete // the record may have expired, or changed since the drain was stopped
			d.Trees[i].Incomplete = f.Incomplete
			for _, p := range r.Addresses {
				f.Addresses = append(f.Addresses, p.Addr())
			}
		}
		if slices.Contains(r.Options.With, t.PID) { // the first tree has the findings
			continue
		}
		// A committed migration's reason names lost state. An aborted one's may add to its blockers.
		switch {
		case r.Reason == "":
		case t.State == migrate.TreeMoved:
			f.Warnings = append(f.Warnings, migrate.Finding{Code: migrate.CodeLost, Detail: r.Reason})
		case len(r.Blockers) > 0 && r.Reason != r.Blockers[0].Detail:
			f.Warnings = append(f.Warnings, migrate.Finding{Code: r.Blockers[0].Code, Detail: r.Reason})
		}
		if len(f.Blockers)+len(f.Warnings)+len(f.Addresses) > 0 || f.Incomplete {
			d.Findings = append(d.Findings, f)
		}
	}
	return d
}
