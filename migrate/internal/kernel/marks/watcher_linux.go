package marks

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
)

// A Kind is a part of a process's state.
type Kind int

// The kinds that are counted.
const (
	Settings Kind = iota // everything that is not one of the others
	Mappings             // the list of mappings and their attributes
	Aliases              // shared memory may have changed other than by a store through a known mapping
	Discards             // pages or page tables were dropped from a mapping that stays
	kindCount
)

// Kinds is a set of kinds, as a bit string.
type Kinds uint8

const everything Kinds = 1<<kindCount - 1

// Counts says how many calls of a process have marked each kind.
type Counts [kindCount]uint64

// An entry is the map's value for one process.
type entry struct {
	Counts Counts
	First  uint64 // 1 + the number of the first call that has marked the settings, or 0
}

// A Watcher counts the calls of some processes. It may be used from any goroutine.
type Watcher struct {
	counts  *ebpf.Map
	program loadedProgram
	link    link.Link
}

// loadedProgram is the part of [ebpf.Program] that a Watcher needs once it is attached.
type loadedProgram interface {
	Stats() (*ebpf.ProgramStats, error)
	Close() error
}

// mostProcesses is how many processes a Watcher can watch.
const mostProcesses = 4096

// Watch attaches the program. The caller needs CAP_BPF and CAP_PERFMON.
func (l *Layout) Watch() (_ *Watcher, err error) {
	w := &Watcher{}
	w.counts, err = ebpf.NewMap(&ebpf.MapSpec{Name: "pagurus_marks", Type: ebpf.Hash, KeySize: 4, ValueSize: 8 * uint32(kindCount+1), MaxEntries: mostProcesses})
	if err != nil {
		return nil, fmt.Errorf("creating the BPF map for system call marks: %w", err)
	}
	program, err := l.load(w.counts)
	if err == nil {
		w.program = program
		w.link, err = link.AttachRawTracepoint(link.RawTracepointOptions{Name: "sys_exit", Program: program})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("attaching a BPF program to the sys_exit tracepoint: %w", err), w.Close())
	}
	return w, nil
}

// Add starts counting for a process, by its ID in the initial PID namespace.
func (w *Watcher) Add(pid uint32) error {
	return w.counts.Update(pid, entry{}, ebpf.UpdateNoExist)
}

// Remove stops counting for a process.
func (w *Watcher) Remove(pid uint32) error { return w.counts.Delete(pid) }

// Counts returns the counts of a process that was added.
//
// The kernel skips the program on a CPU where an earlier run has not finished, which can happen if tracepoints
// are preemptible. The skipped call is unknown, so it marks everything in every process.
func (w *Watcher) Counts(pid uint32) (c Counts, err error) {
	var e entry
	if err := w.counts.Lookup(pid, &e); err != nil {
		return c, err
	}
	stats, err := w.program.Stats()
	if err != nil {
		return c, err
	}
	for k := range c {
		c[k] = e.Counts[k] + stats.RecursionMisses
	}
	return c, nil
}

// FirstCall names the first call that has marked the settings since ForgetFirstCall, or returns "".
func (w *Watcher) FirstCall(pid uint32) string {
	var e entry
	if w.counts.Lookup(pid, &e) != nil || e.First == 0 {
		return ""
	}
	return nameOf(e.First - 1)
}

// ForgetFirstCall needs a stopped process, because it rewrites the counts.
func (w *Watcher) ForgetFirstCall(pid uint32) error {
	var e entry
	if err := w.counts.Lookup(pid, &e); err != nil {
		return err
	}
	return w.counts.Update(pid, entry{Counts: e.Counts}, ebpf.UpdateExist)
}

// Close detaches the program.
func (w *Watcher) Close() (err error) {
	if w.link != nil {
		err = w.link.Close()
	}
	if w.program != nil {
		err = errors.Join(err, w.program.Close())
	}
	return errors.Join(err, w.counts.Close())
}
