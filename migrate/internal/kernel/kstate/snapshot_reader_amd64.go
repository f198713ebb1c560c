package kstate

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A SnapshotReader takes snapshots of processes. It may be used from any goroutine.
type SnapshotReader struct {
	program *ebpf.Program
	layout  snapshotLayout
	threads *ThreadReader
}

// NewSnapshotReader loads the BPF program.
func NewSnapshotReader(threads *ThreadReader) (*SnapshotReader, error) {
	if threads == nil {
		return nil, errors.New("process snapshots need the BPF thread settings iterator")
	}
	r := &SnapshotReader{threads: threads}
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	layout, body, err := snapshotProgram(types)
	if r.layout = layout; err == nil {
		r.program, err = loadIterator("task", body)
	}
	if err != nil {
		return nil, fmt.Errorf("loading the BPF snapshot iterator: %w", err)
	}
	return r, nil
}

// Close unloads the program. r may be nil.
func (r *SnapshotReader) Close() error {
	if r == nil {
		return nil
	}
	return r.program.Close()
}

// A Camera takes the snapshots of one process. It belongs to one goroutine at a time.
type Camera struct {
	reader    *SnapshotReader
	pid, link int
	buffer    []byte
}

// Open prepares for snapshots of a process.
func (r *SnapshotReader) Open(pid int) (*Camera, error) {
	link, err := linkTaskIterator(r.program.FD(), pid)
	if err != nil {
		return nil, fmt.Errorf("attaching the BPF snapshot iterator to process %d: %w", pid, err)
	}
	return &Camera{reader: r, pid: pid, link: link}, nil
}

// Close releases the link.
func (c *Camera) Close() error { return unix.Close(c.link) }

// Take reads the process, which may be running. Its byte slices are valid until the next call.
// The error is [procfs.ErrGone] if the process or its main thread has exited.
func (c *Camera) Take() (*Snapshot, error) {
	data, err := c.read()
	if err != nil {
		return nil, fmt.Errorf("taking a snapshot of process %d: %w", c.pid, err)
	}
	at, l := time.Now(), &c.reader.layout
	s := &Snapshot{Threads: make(map[int]*ThreadState, len(data)/l.thread)}
	var settings strings.Builder
	settings.Grow(len(data) / l.thread * (l.registers - l.settings))
	var facts []record
	var clock kernelClock
	var threads uint64
	for len(data) >= l.thread {
		r := record(data[:l.thread])
		data = data[l.thread:]
		state := r[l.state:]
		clock = kernelClock{at, int64(state.word(stateClock))}
		t, resetOnFork := l.decodeThread(s, r, clock), r[l.settings+8*settingResetOnFork:l.registers]
		binary.NativeEndian.PutUint64(resetOnFork, l.resetOnFork.Number(resetOnFork))
		facts, s.Threads[int(r.word(threadNumber))], t.Scheduling = append(facts, r[:l.state]), t, resetOnFork
		t.Settings = r[l.settings:l.registers]
		settings.Write(t.Settings)
		if state.word(stateKernelTID) == state.word(stateKernelPID) && len(data) >= l.process {
			s.KernelPID = uint32(state.word(stateKernelPID))
			decodeProcess(s, data, clock)
			s.Settings, threads = string(data[8*processWords:l.process]), record(data).word(processThreads)
			data = data[l.process:]
		}
	}
	if s.KernelPID == 0 || s.Space[0] == 0 || len(data) > 0 {
		return nil, fmt.Errorf("taking a snapshot of process %d: %w", c.pid, procfs.ErrGone)
	}
	s.Complete = threads == uint64(len(s.Threads))
	s.ThreadSettings, s.Facts = settings.String(), c.reader.threads.decode(facts)
	return s, nil
}

func (c *Camera) read() ([]byte, error) {
	fd, err := createIterator(c.link)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	l := &c.reader.layout
	for c.buffer = c.buffer[:0]; ; {
		c.buffer = slices.Grow(c.buffer, l.thread+l.process)
		n, err := unix.Read(fd, c.buffer[len(c.buffer):cap(c.buffer)])
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil || n == 0:
			return c.buffer, err
		default:
			c.buffer = c.buffer[:len(c.buffer)+n]
		}
	}
}

// A kernelClock converts the kernel's monotonic times. The results are late by the duration of the pass at most.
type kernelClock struct {
	at  time.Time
	now int64
}

func (c kernelClock) time(monotonic int64) time.Time {
	return c.at.Add(time.Duration(monotonic - c.now))
}

// Bits of task_struct.__state (include/linux/sched.h) and signal_struct.flags (include/linux/sched/signal.h).
const (
	taskInterruptible = 1
	taskTraced        = 8

	signalStopped   = 1
	signalGroupExit = 4
)

func (l *snapshotLayout) decodeThread(s *Snapshot, r record, clock kernelClock) *ThreadState {
	state := r[l.state:]
	run := state.word(stateRun)
	frozen := run&taskInterruptible != 0 && l.frozen.Number(state[8*stateFrozen:]) != 0
	t := &ThreadState{
		Parked: state.word(stateOnCPU) == 0 && (frozen || run&taskTraced != 0), Traced: state.word(statePtrace) != 0,
		Switches: state.word(stateSwitches), XSave: r[l.xsave:], PKRU: uint32(state.word(statePKRU)), SignalMask: state.word(stateBlocked),
	}
	if l.restoresMask.Number(state[8*stateRestoresMask:]) != 0 {
		t.SignalMask = state.word(stateSavedMask)
	}

	if t.RobustList, t.Rseq = state.word(stateRobustList), state.word(stateRseq); t.Rseq != 0 {
		const originalBytes = 32
		t.RseqBytes, t.RseqSignature = uint32(cmp.Or(state.word(stateRseqBytes), originalBytes)), uint32(state.word(stateRseqSignature))
	}

	const cs, ss, fsBase, gsBase = 17, 20, 21, 22
	for i := range fsBase {
		t.Registers[i] = r[l.registers:].word(i)
	}
	t.Registers[cs] &= 0xffff // FRED keeps other data above the selectors
	t.Registers[ss] &= 0xffff
	t.Registers[fsBase], t.Registers[gsBase] = state.word(stateFSBase), state.word(stateGSBase)

	if state.word(stateSleepClock) == unix.CLOCK_MONOTONIC {
		t.SleepEnds = clock.time(int64(state.word(stateSleepEnds)))
	}
	t.FutexEnds = clock.time(int64(state.word(stateFutexEnds)))
	if state.word(statePollTimed) != 0 {
		t.PollEnds = clock.time(int64(state.word(statePollSeconds)*1e9 + state.word(statePollNanoseconds)))
	}

	s.Pending = s.Pending || state.word(statePending) != 0
	s.HasChildren = s.HasChildren || state.word(stateChildren) != state.word(stateChildrenOfSelf) // an empty list points to itself
	s.UsesRing = s.UsesRing || state.word(stateRing) != 0
	switch {
	case state.word(stateSelectors) != 0:
		s.Unusual = "uses segment selectors"
	case state.word(stateSyscallWork)&workUserDispatch != 0:
		s.Unusual = "uses syscall user dispatch"
	case state.word(stateXSaveBytes) > uint64(len(t.XSave)):
		s.Unusual = "uses AMX"
	}
	return t
}

func decodeProcess(s *Snapshot, r record, clock kernelClock) {
	for i := range s.Space {
		s.Space[i] = r.word(processSpace + i)
	}
	s.Tables = [4]uint64{s.Space[0], r.word(processFiles), r.word(processFS), r.word(processHandlers)}
	s.Brk, s.Umask = r.word(processBrk), int(r.word(processUmask))
	s.Exe = PathID{r.word(processExeMount), r.word(processExe)}
	s.Root = PathID{r.word(processRootMount), r.word(processRoot)}
	s.Cwd = PathID{r.word(processCwdMount), r.word(processCwd)}
	s.Pending = s.Pending || r.word(processPending) != 0
	cpuTimers := r.word(processProfTimer) | r.word(processProfInterval) | r.word(processVirtualTimer) | r.word(processVirtualInterval) // a disarmed timer keeps its interval
	if r.word(processFlags)&(signalStopped|signalGroupExit)|r.word(processStopping) != 0 {
		s.Unusual = "is stopped or exiting"
	} else if cpuTimers != 0 {
		s.Unusual = "has an interval timer on a CPU clock"
	}
	s.RealTimer = RealTimer{
		Armed: r.word(processTimerState)&1 != 0, Expires: clock.time(int64(r.word(processTimerEnds))), Interval: time.Duration(r.word(processTimerInterval)),
	}
}
