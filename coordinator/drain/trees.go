package drain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// mostAttempts is how often a tree is tried that may have had bad luck, retryAfter the pause in between.
	mostAttempts = 3
	retryAfter   = 2 * time.Second
)

// What a drain keeps of texts that hosts have written.
const (
	commandBytes  = 80
	reasonBytes   = 400
	workloadBytes = 270
	// matchedBytes holds a command line as an agent lists it and a policy matches it. Hints for a tree that stays need all of it.
	matchedBytes = 260
)

// passing are blockers that may be gone in a moment.
var passing = []migrate.Code{migrate.CodeHostDown, migrate.CodeBusy, migrate.CodeProcessVanished, migrate.CodeUnschedulable}

type records func(id string) (migrate.Record, bool)

// KeyPrefix begins the idempotency keys of drains, and no others.
const KeyPrefix = "drain/"

func nextKey(d *migrate.Drain) string { return fmt.Sprint(KeyPrefix, d.ID, "/", d.Migrations) }

// adopt notes the migration that has been asked for since the drain was written, if there is one.
func adopt(d *migrate.Drain, byKey records) {
	r, ok := byKey(nextKey(d))
	if !ok {
		return
	}
	here := func(t migrate.DrainedTree) bool {
		return t.State == migrate.TreeWaiting || t.State == migrate.TreeStays
	}
	if !slices.ContainsFunc(d.Trees, func(t migrate.DrainedTree) bool { return t.PID == r.PID && here(t) }) {
		d.Trees = append(d.Trees, migrate.DrainedTree{PID: r.PID, Start: r.Terms.Start, State: migrate.TreeWaiting})
	}
	for i := range d.Trees {
		if t := &d.Trees[i]; here(*t) && (t.PID == r.PID || slices.Contains(r.Options.With, t.PID)) {
			t.State, t.Migration, t.To = migrate.TreeMoving, r.ID, r.To
			t.Attempts++
		}
	}
	d.Migrations++
}

// follow notes how a drain's migrations went.
func follow(d *migrate.Drain, record records) {
	for i, t := range d.Trees {
		switch r, ok := record(t.Migration); {
		case t.State != migrate.TreeMoving:
		case !ok: // a snapshot was restored
			d.Trees[i].State = migrate.TreeWaiting
		case r.Source != migrate.OutcomeOpen && !r.InPostCopy(): // a destination that is lost may never say that it has cleaned up
			d.Trees[i] = decided(t, r)
		}
	}
}

// decided is a tree after the decision about it.
func decided(t migrate.DrainedTree, r migrate.Record) migrate.DrainedTree {
	if r.Decision() == migrate.DecisionCommit {
		if t.PID == r.PID {
			t.Command, t.ToPID = r.Command, r.ToPID
		}
		t.State, t.Command, t.To, t.Why = migrate.TreeMoved, migrate.Clip(t.Command, commandBytes), r.To, ""
		t.Incomplete = r.Report().Incomplete
		if r.State == migrate.StateLost {
			t.Why = migrate.Clip(r.Reason, reasonBytes)
		}
		return t
	}
	t.State, t.To, t.Why = migrate.TreeStays, "", cmp.Or(migrate.Briefly(r.Blockers), migrate.Clip(r.Reason, reasonBytes))
	unlucky := !strings.HasPrefix(r.Reason, scheduler.CancelledBy)
	if r.State == migrate.StateRefused {
		// If the host that had been chosen refuses, another one may not.
		unlucky = r.To != migrate.AnyHost || slices.ContainsFunc(r.Blockers, func(f migrate.Finding) bool { return slices.Contains(passing, f.Code) })
	}
	if unlucky && t.Attempts < mostAttempts {
		t.State = migrate.TreeWaiting
	}
	return t
}

// compare takes up the trees that are new on the host, and drops those that have ended or were moved by others.
func compare(d *migrate.Drain, trees [][]migrate.Process) {
	var roots []migrate.Process
	for _, tree := range trees {
		if !slices.ContainsFunc(tree, func(p migrate.Process) bool { return p.Migration != "" }) {
			roots = append(roots, tree[0])
		}
	}
	d.Trees = slices.DeleteFunc(d.Trees, func(t migrate.DrainedTree) bool {
		here := t.State == migrate.TreeWaiting || t.State == migrate.TreeStays
		return here && !slices.ContainsFunc(roots, func(p migrate.Process) bool { return isRoot(t, p) })
	})
	for _, p := range roots {
		// One that has moved is another process, which has got the number, or is back.
		if slices.ContainsFunc(d.Trees, func(t migrate.DrainedTree) bool { return isRoot(t, p) && t.State != migrate.TreeMoved }) {
			continue
		}
		if d.Found == migrate.MaxDrainedTrees {
			d.Overflows = true
			return
		}
		d.Found++
		// The two texts share their room, which bounds the stored drain.
		workload := migrate.Clip(p.Owner(), workloadBytes)
		command := migrate.Clip(p.Command, min(matchedBytes, commandBytes+workloadBytes-len(workload)))
		d.Trees = append(d.Trees, migrate.DrainedTree{PID: p.PID, Start: p.Start, Command: command, State: migrate.TreeWaiting, Workload: workload})
	}
}

// exclude marks the waiting trees that the drain must leave alone as staying.
func exclude(d *migrate.Drain, trees [][]migrate.Process, r rules) {
	for i := range d.Trees {
		t := &d.Trees[i]
		at := slices.IndexFunc(trees, func(tree []migrate.Process) bool { return isRoot(*t, tree[0]) })
		if at < 0 || t.State != migrate.TreeWaiting && t.State != migrate.TreeStays {
			continue
		}
		t.Restartable = r.restartable(trees[at])
		if why := r.excluded(trees[at]); why != "" && t.State == migrate.TreeWaiting {
			t.State, t.Why = migrate.TreeStays, migrate.Clip(why, reasonBytes)
		}
	}
}

// isRoot reports whether p is the root process of t. Drains stored by earlier releases have no start times.
func isRoot(t migrate.DrainedTree, p migrate.Process) bool {
	return t.PID == p.PID && (t.Start == 0 || t.Start == p.Start)
}

// next is the tree to move now, or nil. One whose hours have not come takes no room from the others; closed says so.
func next(d *migrate.Drain, record records, closed func(pid int) string, now time.Time) *migrate.DrainedTree {
	running := make(map[string]bool)
	for _, t := range d.Trees {
		if t.State == migrate.TreeMoving {
			running[t.Migration] = true
		}
	}
	if len(running) >= d.MaxParallel {
		return nil
	}
	for i, t := range d.Trees {
		if last, _ := record(t.Migration); t.State != migrate.TreeWaiting || now.Sub(last.Ended) < retryAfter {
			continue
		}
		why := closed(t.PID)
		if why == "" {
			d.Waiting = ""
			return &d.Trees[i]
		}
		d.Trees[i].Why, d.Waiting = why, fmt.Sprintf("process %d: %s", t.PID, why)
	}
	return nil
}
