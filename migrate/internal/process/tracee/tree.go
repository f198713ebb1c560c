package tracee

import (
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A Tree lists processes with the root first and parents before their children.
type Tree []*Process

// Find returns the process with a PID, or nil.
func (t Tree) Find(pid int) *Process {
	if i := slices.IndexFunc(t, func(p *Process) bool { return p.PID == pid }); i >= 0 {
		return t[i]
	}
	return nil
}

// OwnerOf returns the process under which the address space of p is transferred.
func (t Tree) OwnerOf(p *Process) *Process {
	if parent := t.Find(p.Parent); parent != nil && p.Shares.Memory() {
		return t.OwnerOf(parent)
	}
	return p
}

// Targets returns the ptrace handles of a stopped tree.
func (t Tree) Targets() []*parasite.Process {
	all := make([]*parasite.Process, len(t))
	for i, p := range t {
		all[i] = p.Stopped
	}
	return all
}

// Sort puts parents before their children.
func (t Tree) Sort() {
	parents := make(map[int]int)
	for _, p := range t {
		parents[p.PID] = p.Parent
	}
	depth := func(pid int) (n int) {
		for parent, inside := parents[pid]; inside && n < len(parents); parent, inside = parents[parent] {
			n++
		}
		return n
	}
	slices.SortStableFunc(t[1:], func(a, b *Process) int { return depth(a.PID) - depth(b.PID) })
}

// Ended reports whether nothing of the tree is left.
func (t Tree) Ended() bool {
	return !slices.ContainsFunc(t, func(p *Process) bool { return !p.Ending() })
}

// Close closes all processes.
func (t Tree) Close() error {
	var errs []error
	for _, p := range t {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// State returns the entry of the process in a layout, or nil.
func (p *Process) State(l *image.Layout) *image.ProcessState {
	if at := slices.IndexFunc(l.Processes, func(s image.ProcessState) bool { return s.PID == p.PID }); at >= 0 {
		return &l.Processes[at]
	}
	return nil
}

// PIDs lists the process IDs.
func (t Tree) PIDs() []int {
	all := make([]int, len(t))
	for i, p := range t {
		all[i] = p.PID
	}
	return all
}

// CheckRoot fails if the root has exited or executed another program.
func (t Tree) CheckRoot() error { return t[0].Check() }
