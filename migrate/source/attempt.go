package source

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// An attempt is the state that all parts of a [Migration] share.
type attempt struct {
	host      *Host
	config    Config
	plan      Plan // the undo journal
	recovered bool // only the journal is known
	workload  workloadSteps
	processes tracee.Tree
	dump      *kind.TreeDump // nil if recovered
	image     *image.Image   // taken at the freeze
	stops     stopLog
}

func (a *attempt) save() error {
	if err := a.config.Save(a.plan); err != nil {
		return fmt.Errorf("saving the undo journal: %w", err)
	}
	return nil
}

// lose notes what the process does not have any more, in the plan: another try, or another agent, does not come across it again.
func (a *attempt) lose(what string, lost ...error) {
	if len(lost) == 0 {
		return
	}
	what += strings.ReplaceAll(errors.Join(lost...).Error(), "\n", "; ")
	switch {
	case strings.Contains(a.plan.Lost, what): // by another try
		return
	case a.plan.Lost != "":
		a.plan.Lost += "; "
	}
	a.plan.Lost += what
	_ = a.save() // a failure is no reason for the process not to run
}

// mayHaveRun notes that the tree was let go of, though the next agent may find it frozen: its sockets are its own again, and its
// file locks may have been free.
func (a *attempt) mayHaveRun() {
	unlocked := a.plan.Unlocked || a.plan.Locks != nil
	if unlocked == a.plan.Unlocked && len(a.plan.Connections)+len(a.plan.Looked) == 0 {
		return
	}
	a.plan.Unlocked, a.plan.Connections, a.plan.Looked = unlocked, nil, nil
	_ = a.save() // a failure is no reason for the process not to run
}

func (a *attempt) pids() []int { return a.processes.PIDs() }

// checkTree reports that the process that was named is not what it was.
func (a *attempt) checkTree() error { return a.processes.CheckRoot() }

// blocked turns blockers that were found after preflight into an error.
func (a *attempt) blocked() error {
	if len(a.dump.Blockers) == 0 {
		return nil
	}
	return &BlockedError{slices.Compact(slices.Clone(a.dump.Blockers))}
}
