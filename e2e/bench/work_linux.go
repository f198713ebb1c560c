package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/cleanup"
)

// The agents' work in the freeze is measured from outside, so that any revision can be measured:
//
//  1. BPF programs log each system call and each time slice of the tasks in the two agents' cgroups.
//  2. The workload is migrated, and its clock reports when it was frozen.
//  3. The log is cut to that interval.
//
// Logging slows the agents, so these migrations do not count towards the downtime. The agents' child processes
// are included while they share the cgroup. Calls that are injected into the workload are not, but the ptrace calls for them are.

// work is what the agents did in an interval.
type work struct {
	cpu   time.Duration
	calls int
}

// An event is a time slice, or a system call if from is zero. Times are those of CLOCK_MONOTONIC.
type event struct{ from, to time.Duration }

// workBetween cuts events to an interval.
func workBetween(events []event, from, to time.Duration) (w work) {
	for _, e := range events {
		switch {
		case e.from != 0:
			w.cpu += max(0, min(e.to, to)-max(e.from, from))
		case from <= e.to && e.to < to:
			w.calls++
		}
	}
	return w
}

const (
	eventBytes  = 16
	recordBytes = 8 + eventBytes // with the ring buffer's header
	logBytes    = 128 << 20      // five million events; the log is read only at the end
)

// metered adds the agents' work in the freeze to the samples of an engine.
func metered(migrate engine) engine {
	return func(ctx context.Context, t *trial, p *testbed.Process) (s sample, err error) {
		groups, err := agentGroups(t.Bed)
		if err != nil {
			return s, err
		}
		events, err := logEvents(groups, func() (err error) {
			s, err = migrate(ctx, t, p)
			return err
		})
		if err != nil {
			return s, err
		}
		from, to := s.freeze()
		if s.work = workBetween(events, from, to); s.work.calls == 0 {
			return s, fmt.Errorf("none of the agents' %d events is a system call in the freeze", len(events))
		}
		return s, nil
	}
}

// freeze returns the start and end of the downtime on CLOCK_MONOTONIC.
func (s sample) freeze() (from, to time.Duration) {
	from = clock(unix.CLOCK_MONOTONIC) - time.Since(s.began)
	return from, from + s.downtime
}

// listFreezes returns a line for each result with the intervals of its freezes, in seconds.
func listFreezes(results []result) (text []byte) {
	for _, r := range results {
		var intervals []string
		for _, s := range r.current {
			from, to := s.freeze()
			intervals = append(intervals, fmt.Sprintf("%.6f,%.6f", from.Seconds(), to.Seconds()))
		}
		text = fmt.Appendln(text, strings.Join(intervals, " "))
	}
	return text
}

// clock reads a clock that exists on every kernel.
func clock(id int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(id, &now) // fails only for an unknown clock
	return time.Duration(now.Nano())
}

// agentGroups returns the IDs of the cgroups of the two agents. A cgroup's ID is its inode number.
func agentGroups(bed *testbed.Bed) (ids []uint64, err error) {
	for _, h := range bed.Lab.Hosts()[:2] {
		root, err := h.Root()
		if err != nil {
			return nil, err
		}
		var stat unix.Stat_t
		if err := unix.Stat(filepath.Join(root, "sys/fs/cgroup/daemons/agent"), &stat); err != nil {
			return nil, fmt.Errorf("finding the agent's cgroup on %s: %w", h.Name(), err)
		}
		ids = append(ids, stat.Ino)
	}
	return ids, nil
}

// logEvents returns the events of the tasks in some cgroups while a function runs.
func logEvents(groups []uint64, while func() error) (events []event, err error) {
	log, err := ebpf.NewMap(&ebpf.MapSpec{Name: "bench_events", Type: ebpf.RingBuf, MaxEntries: logBytes})
	if err != nil {
		return nil, fmt.Errorf("creating the BPF event log: %w", err)
	}
	defer log.Close()
	detach, err := attachLoggers(groups, log)
	if err == nil {
		err = while()
	}
	if err = errors.Join(err, detach()); err != nil {
		return nil, err
	}
	reader, err := ringbuf.NewReader(log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	if reader.AvailableBytes() >= logBytes-recordBytes {
		return nil, errors.New("the BPF event log has overflowed")
	}
	if err := reader.Flush(); err != nil {
		return nil, err
	}
	for record := new(ringbuf.Record); ; {
		if err := reader.ReadInto(record); errors.Is(err, ringbuf.ErrFlushed) {
			return events, nil
		} else if err != nil {
			return nil, err
		}
		from, to := binary.NativeEndian.Uint64(record.RawSample), binary.NativeEndian.Uint64(record.RawSample[8:])
		events = append(events, event{time.Duration(from), time.Duration(to)})
	}
}

// attachLoggers attaches the programs
//
//	sys_enter:     if (current is in groups) log(0, now);
//	sched_switch:  from = switched[cpu]; switched[cpu] = now; if (from && current is in groups) log(from, now);
//
// In sched_switch, the current task is the one that leaves the CPU. detach must also be called after an error.
func attachLoggers(groups []uint64, log *ebpf.Map) (detach func() error, err error) {
	var undo cleanup.Stack
	switched, err := ebpf.NewMap(&ebpf.MapSpec{Name: "bench_switched", Type: ebpf.PerCPUArray, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return undo.Close, fmt.Errorf("creating a BPF map: %w", err)
	}
	defer switched.Close()

	const from = asm.R6
	filter := asm.Instructions{asm.FnGetCurrentCgroupId.Call()}
	for _, id := range groups {
		filter = append(filter, asm.LoadImm(asm.R1, int64(id), asm.DWord), asm.JEq.Reg(asm.R0, asm.R1, "log"))
	}
	filter = append(filter,
		asm.Ja.Label("out"),
		asm.StoreMem(asm.RFP, -eventBytes, from, asm.DWord).WithSymbol("log"),
		asm.FnKtimeGetNs.Call(),
		asm.StoreMem(asm.RFP, -eventBytes+8, asm.R0, asm.DWord),
		asm.LoadMapPtr(asm.R1, log.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -eventBytes),
		asm.Mov.Imm(asm.R3, eventBytes),
		asm.Mov.Imm(asm.R4, unix.BPF_RB_NO_WAKEUP),
		asm.FnRingbufOutput.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"),
		asm.Return())
	for tracepoint, start := range map[string]asm.Instructions{
		"sys_enter": {asm.Mov.Imm(from, 0)},
		"sched_switch": {
			asm.StoreImm(asm.RFP, -4, 0, asm.Word),
			asm.LoadMapPtr(asm.R1, switched.FD()),
			asm.Mov.Reg(asm.R2, asm.RFP),
			asm.Add.Imm(asm.R2, -4),
			asm.FnMapLookupElem.Call(),
			asm.JEq.Imm(asm.R0, 0, "out"),
			asm.Mov.Reg(asm.R7, asm.R0),
			asm.LoadMem(from, asm.R7, 0, asm.DWord),
			asm.FnKtimeGetNs.Call(),
			asm.StoreMem(asm.R7, 0, asm.R0, asm.DWord),
			asm.JEq.Imm(from, 0, "out"),
		},
	} {
		program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "bench_log", Type: ebpf.RawTracepoint, License: "Dual MIT/GPL", Instructions: append(start, filter...)})
		if err != nil {
			return undo.Close, fmt.Errorf("loading the BPF program for %s: %w", tracepoint, err)
		}
		undo.Push("the program", program.Close)
		attached, err := link.AttachRawTracepoint(link.RawTracepointOptions{Name: tracepoint, Program: program})
		if err != nil {
			return undo.Close, fmt.Errorf("attaching a BPF program to %s: %w", tracepoint, err)
		}
		undo.Push("the tracepoint", attached.Close)
	}
	return undo.Close, nil
}
