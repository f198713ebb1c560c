package task

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Switches handles settings of prctl(2) that are one number, read with one call and
// set with another.
var Switches = kind.Process{
	Name:    "prctl settings",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for _, s := range processSwitches {
			s.dump(d, d.First(), &d.Process.Switches)
		}
		for t := range d.Distinct(func(to, from *image.Thread) { to.Switches = from.Switches }) {
			for _, s := range threadSwitches {
				s.dump(d, t.TID, &t.Switches)
			}
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		checkSwitches(c, p)
		checkSpeculation(c, p)
	},
	Restore: func(r *kind.ProcessRestore) error {
		err := r.EachThread(func(b *parasite.Batch, t *image.Thread) { addSwitches(b, threadSwitches, t.Switches) })
		r.Queue().Add(func(b *parasite.Batch) { addSwitches(b, processSwitches, r.Process.Switches) })
		return err
	},
}

// A prctlSwitch is one such setting.
type prctlSwitch struct {
	name     string
	get, set []uintptr // what the two calls take before the value
	byRef    bool      // get writes an int to where its last argument points
	initial  uint64    // what a fresh process has
	// control is set in a value that the process can change; set takes it without. Any other value is the host's.
	control uint64
	// label is the kernel's name of a setting that a supported kernel may lack.
	label string
	// flagsSince is the first release that accepts values above 1. Trying one would change the agent for good.
	flagsSince string
}

// Numbers that x/sys/unix lacks or that are not in all its versions
// (include/uapi/linux/prctl.h).
const (
	prSetMDWE = 65
	prGetMDWE = 66
)

var processSwitches = []prctlSwitch{
	{name: "child-subreaper", get: []uintptr{unix.PR_GET_CHILD_SUBREAPER}, set: []uintptr{unix.PR_SET_CHILD_SUBREAPER}, byRef: true},
	{name: "thp-disable", get: []uintptr{unix.PR_GET_THP_DISABLE}, set: []uintptr{unix.PR_SET_THP_DISABLE}, label: "PR_SET_THP_DISABLE", flagsSince: "6.18"},
	{name: "memory-merge", get: []uintptr{unix.PR_GET_MEMORY_MERGE}, set: []uintptr{unix.PR_SET_MEMORY_MERGE}, label: "PR_SET_MEMORY_MERGE"},
	{name: "dumpable", get: []uintptr{unix.PR_GET_DUMPABLE}, set: []uintptr{unix.PR_SET_DUMPABLE}, initial: ^uint64(0)},
	// Last: from then on memory cannot become executable.
	{name: "mdwe", get: []uintptr{prGetMDWE}, set: []uintptr{prSetMDWE}, label: "PR_SET_MDWE", flagsSince: "6.7"},
}

// threadSwitches are read once for each class of threads, so kstate's classProbes must cover them.
var threadSwitches = []prctlSwitch{
	{name: parentDeath, get: []uintptr{unix.PR_GET_PDEATHSIG}, set: []uintptr{unix.PR_SET_PDEATHSIG}, byRef: true},
	{name: "tsc", get: []uintptr{unix.PR_GET_TSC}, set: []uintptr{unix.PR_SET_TSC}, byRef: true, initial: unix.PR_TSC_ENABLE},
	{name: "memory-failure", get: []uintptr{unix.PR_MCE_KILL_GET}, set: []uintptr{unix.PR_MCE_KILL, unix.PR_MCE_KILL_SET}, initial: unix.PR_MCE_KILL_DEFAULT},
	speculation("store-bypass", unix.PR_SPEC_STORE_BYPASS, unix.PR_SPEC_ENABLE),
	speculation("indirect-branch", unix.PR_SPEC_INDIRECT_BRANCH, unix.PR_SPEC_ENABLE),
	speculation("l1d-flush", unix.PR_SPEC_L1D_FLUSH, unix.PR_SPEC_DISABLE),
}

const parentDeath = "parent-death-signal"

// warnParentThread tells of a child that wants to hear of the end of the thread that has made it: all shells are the first one's.
func warnParentThread(d *kind.ProcessDump, child *image.Process) {
	if !slices.ContainsFunc(child.Threads[0].Switches, func(s image.Switch) bool { return s.Name == parentDeath }) {
		return
	}
	if own, err := d.Proc.Read(fmt.Sprintf("task/%d/children", d.First())); err == nil && !slices.Contains(strings.Fields(string(own)), fmt.Sprint(child.PID)) {
		d.Warn(migrate.CodeDegraded, "", "the parent-death signal of process %d (PR_SET_PDEATHSIG) will be tied to thread %d instead of the thread that created it", child.PID, d.First())
	}
}

// dump adds the call that reads the setting of a thread. One that the kernel
// does not know has no value.
func (s prctlSwitch) dump(d *kind.ProcessDump, tid int, into *[]image.Switch) {
	b := d.Batch(tid)
	var out uintptr
	if s.byRef {
		out = b.Space(8)
	}
	var args [3]uintptr
	args[copy(args[:], s.get)] = out
	get := b.Call(unix.SYS_PRCTL, args[:]...)
	d.Then(func() error {
		value, err := b.Result(get)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENODEV) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s of thread %d: %w", s.name, tid, err)
		}
		v := uint64(value)
		if s.byRef {
			v = kind.Uint64s(b.Read(out, 8))[0]
		}
		if v != s.initial && v&s.control == s.control {
			*into = append(*into, image.Switch{Name: s.name, Value: v})
		}
		return nil
	})
}

// checkSwitches reports settings that this kernel lacks. An image has only those that differ from their defaults.
func checkSwitches(c *kind.Check, p *image.Process) {
	for _, v := range p.Switches {
		at := slices.IndexFunc(processSwitches, func(s prctlSwitch) bool { return s.name == v.Name && s.label != "" })
		if at < 0 {
			continue
		}
		s, holder := &processSwitches[at], fmt.Sprintf("process %d", p.PID)
		switch _, err := unix.PrctlRetInt(int(s.get[0]), 0, 0, 0, 0); {
		case errors.Is(err, unix.EINVAL):
			c.Unsupported(holder, s.label)
		case err != nil:
			c.Block(migrate.CodeProcessState, "choose another host", "cannot test %s on the destination: %v", s.label, err)
		case v.Value > 1 && olderKernel(c.Host.Kernel, s.flagsSince) && olderKernel(c.Host.Kernel, c.Source.Kernel):
			c.Unsupported(holder, fmt.Sprintf("%s with the flags %#x", s.label, v.Value))
		}
	}
}

// addSwitches sets those that have a value, in the order of the table.
func addSwitches(b *parasite.Batch, table []prctlSwitch, values []image.Switch) {
	for _, s := range table {
		for _, v := range values {
			if v.Name == s.name && s.changes() {
				s.addSet(b, v.Value)
			}
		}
	}
}

func (s prctlSwitch) addSet(b *parasite.Batch, value uint64) {
	const suidDumpable = 2
	if s.name == "dumpable" && value == suidDumpable {
		value = 0 // prctl cannot give it; both keep users without privileges out
	}
	var flags uint64
	if s.name == "thp-disable" {
		// It is told as one number with its flags (Linux 6.18).
		value, flags = value&1, value&^1
	}
	b.Call(unix.SYS_PRCTL, append(slices.Clone(s.set), uintptr(value&^s.control), uintptr(flags))...)
}
