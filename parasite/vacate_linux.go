package parasite

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// DieWithTracer has a stopped process die with the tracer until Detach. It is for one that must not run on by itself any
// more.
func (p *Process) DieWithTracer() error {
	return p.tracer.Do(func() error {
		for tid := range p.threads {
			if err := ptrace(unix.PTRACE_SETOPTIONS, tid, 0, seizeOptions|unix.PTRACE_O_EXITKILL); err != nil {
				return err
			}
		}
		return nil
	})
}

// Signals is the descriptor by which a vacated process tells what signals it was sent, each as a [SigInfo]: that of a
// pipe whose other end it has, too.
const Signals = 0

// Vacate makes an empty process of a stopped one, all of whose threads are seized, to stand in for its program: its parent, its process
// group and its session have it still, and others see its command line, and this name. Its memory, threads and descriptors are gone. After
// Detach it tells of signals ([Signals]), and only SIGKILL ends it. If Vacate fails, the process is to be killed: of its
// program too little may be left.
func (p *Process) Vacate(ctx context.Context, name string) error {
	return p.tracer.Do(func() error {
		leader := p.threads[p.pid]
		if leader == nil {
			return fmt.Errorf("process %d: %w", p.pid, ErrGone)
		}
		for _, tid := range p.ThreadIDs() {
			if tid == p.pid {
				continue
			}
			if _, err := p.threads[tid].Syscall(ctx, unix.SYS_EXIT, 0); !errors.Is(err, ErrGone) {
				return fmt.Errorf("terminating thread %d: %w", tid, err)
			}
			delete(p.threads, tid)
		}
		if err := leader.forgetProgram(ctx, name); err != nil {
			return err
		}
		return leader.attend()
	})
}

// forgetProgram closes and unmaps what the program had.
func (t *Thread) forgetProgram(ctx context.Context, name string) error {
	p := t.process
	rseq, err := t.Rseq()
	if err != nil {
		return err
	}
	b := t.Batch(ctx)
	if rseq.Address != 0 { // the kernel writes there whenever the thread begins to run
		const unregister = 1 // RSEQ_FLAG_UNREGISTER (include/uapi/linux/rseq.h)
		b.Call(unix.SYS_RSEQ, uintptr(rseq.Address), uintptr(rseq.Size), unregister, uintptr(rseq.Signature))
	}
	action := Struct(b, &sigactionABI{})
	for signal := unix.Signal(1); signal <= lastSignal; signal++ { // by which it may be told to end
		if signal != unix.SIGKILL && signal != unix.SIGSTOP {
			b.Call(unix.SYS_RT_SIGACTION, uintptr(signal), action, 0, sigSetBytes)
		}
	}
	const ignored = 1 // SIG_IGN (include/uapi/asm-generic/signal-defs.h)
	b.Call(unix.SYS_RT_SIGACTION, uintptr(unix.SIGCHLD), Struct(b, &sigactionABI{handler: ignored}), 0, sigSetBytes)
	none := b.Space(32) // a struct itimerval
	for which := unix.ITIMER_REAL; which <= unix.ITIMER_PROF; which++ {
		b.Call(unix.SYS_SETITIMER, uintptr(which), none, 0)
	}
	timers, err := p.timers()
	if err != nil {
		return err
	}
	for _, id := range timers {
		b.Call(unix.SYS_TIMER_DELETE, id)
	}
	b.Call(unix.SYS_PRCTL, unix.PR_SET_NAME, b.String(name))
	b.Call(unix.SYS_CHDIR, b.String("/")) // or what is mounted there could not be unmounted
	b.Call(unix.SYS_CLOSE_RANGE, 0, math.MaxUint32, 0)
	b.Call(unix.SYS_PIPE2, b.Space(8), 0) // becomes 0 and 1
	if err := errors.Join(b.RunAll(ctx), t.forgetSignals(ctx), t.forgetChildren(ctx), p.dropScratch(ctx)); err != nil {
		return err
	}
	stays, err := p.own()
	if err != nil {
		return err
	}
	from := uintptr(0)
	for _, m := range append(stays, mapping{start: endOfUserSpace}) {
		if m.start > from {
			call := []Call{unmap(from, m.start-from)}
			if err := errors.Join(t.callInRoom(ctx, call), call[0].Err()); err != nil {
				return fmt.Errorf("unmapping the memory of process %d: %w", p.pid, err)
			}
		}
		from = m.end
	}
	return nil
}

// timers are the identifiers of the process's POSIX timers.
func (p *Process) timers() (all []uintptr, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/timers", p.pid))
	for line := range strings.Lines(string(text)) {
		if id, ok := strings.CutPrefix(line, "ID: "); ok {
			n, parseErr := strconv.ParseUint(strings.TrimSpace(id), 10, 64)
			all, err = append(all, uintptr(n)), errors.Join(err, parseErr)
		}
	}
	return all, err
}

// forgetSignals takes away what is pending: it was the program's.
func (t *Thread) forgetSignals(ctx context.Context) error {
	for {
		b := t.Batch(ctx)
		all := ^uint64(0)
		set, atOnce := Struct(b, &all), b.Space(16) // a struct timespec
		last := 0
		for range lastSignal {
			last = b.Call(unix.SYS_RT_SIGTIMEDWAIT, set, 0, atOnce, sigSetBytes)
		}
		if err := b.Run(ctx); err != nil {
			return err
		}
		if _, err := b.Result(last); err != nil { // there was none any more
			return nil
		}
	}
}

// forgetChildren asks for the status of those that have ended: their ids are taken until then. Those that end from now on are
// forgotten by themselves, as SIGCHLD is ignored.
func (t *Thread) forgetChildren(ctx context.Context) error {
	for {
		pid, err := t.Syscall(ctx, unix.SYS_WAIT4, ^uintptr(0), 0, unix.WNOHANG|unix.WALL, 0)
		if errors.Is(err, unix.ECHILD) || err == nil && pid == 0 {
			return nil
		}
		if err != nil {
			return fmt.Errorf("reaping children: %w", err)
		}
	}
}

// endOfUserSpace is that with four-level page tables (TASK_SIZE_MAX).
const endOfUserSpace = 1<<47 - 4096

// own are the mappings that are no program's: the kernel's, and the arguments, in order.
func (p *Process) own() ([]mapping, error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", p.pid))
	if err != nil {
		return nil, err
	}
	var all []mapping
	for line := range strings.Lines(string(maps)) {
		m, err := parseMapping(line)
		if err != nil {
			return nil, err
		}
		switch {
		case m.name == "[stack]":
			const arguments = 256 << 10 // and the environment, at its end
			m.start = max(m.start, m.end-min(m.end, arguments))
		case m.name != "[vdso]" && !strings.HasPrefix(m.name, "[vvar"):
			continue
		}
		all = append(all, m)
	}
	if !slices.ContainsFunc(all, func(m mapping) bool { return m.name == "[vdso]" && m.start <= p.room.addr && p.room.addr < m.end }) {
		return nil, fmt.Errorf("process %d: %w", p.pid, ErrNoRoom)
	}
	return all, nil
}

// attend has the thread tell of signals from now on, in the room behind the vDSO's image.
func (t *Thread) attend() error {
	p := t.process
	own, err := p.own()
	if err != nil {
		return err
	}
	stack := slices.IndexFunc(own, func(m mapping) bool { return m.name == "[stack]" })
	if stack < 0 {
		return fmt.Errorf("process %d has no stack", p.pid)
	}
	code, all := attendantCode(), ^uint64(0)
	if err := p.WriteMemory(p.room.addr, append(slices.Clone(code), bytesOf(&all)...)); err != nil {
		return err
	}
	setAttendant(&t.regs, p.room.addr, uint64(own[stack].start), uint64(p.room.addr)+uint64(len(code)))
	return errors.Join(t.SetSignalMask(all), t.writeRegisters(&t.regs))
}

// End ends a stopped process that was vacated, so that its parent is told a status as wait(2) has it.
func (p *Process) End(ctx context.Context, status unix.WaitStatus) error {
	return p.tracer.Do(func() error {
		leader := p.threads[p.pid]
		if leader == nil {
			return fmt.Errorf("process %d: %w", p.pid, ErrGone)
		}
		if !status.Signaled() {
			_, err := leader.Syscall(ctx, unix.SYS_EXIT_GROUP, uintptr(status.ExitStatus()))
			if errors.Is(err, ErrGone) {
				err = nil
			}
			return errors.Join(err, p.detach())
		}
		err := leader.SetSignalMask(0)
		if err == nil {
			err = unix.Kill(p.pid, status.Signal())
		}
		return errors.Join(err, p.detach())
	})
}
