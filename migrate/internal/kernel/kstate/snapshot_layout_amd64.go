package kstate

import (
	"errors"
	"os"
	"slices"

	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// The snapshot program writes, for each thread:
//
//	threadProbes, stateProbes, threadSettingProbes, struct pt_regs, the XSAVE area
//
// The main thread's record is followed by:
//
//	processProbes, processSettingProbes, the resource limits, the signal actions

// The words of stateProbes.
const (
	stateOnCPU = iota // first, so that the others are read after the thread has left its CPU
	stateRun
	stateFrozen
	statePtrace
	stateKernelTID
	stateKernelPID
	stateSwitches
	stateFSBase
	stateGSBase
	stateSelectors
	statePKRU
	stateXSaveBytes
	stateBlocked
	stateSavedMask
	stateRestoresMask
	statePending
	stateChildren
	stateChildrenOfSelf
	stateSyscallWork
	stateRing
	stateRobustList
	stateRseq
	stateRseqBytes
	stateRseqSignature
	stateSleepClock
	stateSleepEnds
	stateFutexEnds
	statePollTimed
	statePollSeconds
	statePollNanoseconds
	stateClock
	stateWords
)

func stateProbes(xsaveBytes probe) []probe {
	const block = "task_struct.restart_block."
	return []probe{
		stateOnCPU:           {path: "task_struct.on_cpu", optional: true},
		stateRun:             {path: "task_struct.__state"},
		stateFrozen:          {path: "task_struct.frozen"},
		statePtrace:          {path: "task_struct.ptrace"},
		stateKernelTID:       {path: "task_struct.pid"},
		stateKernelPID:       {path: "task_struct.tgid"},
		stateSwitches:        {path: "task_struct.nvcsw"},
		stateFSBase:          {path: "task_struct.thread.fsbase"},
		stateGSBase:          {path: "task_struct.thread.gsbase"},
		stateSelectors:       {path: "task_struct.thread.es", bytes: 8}, // and ds, fsindex, gsindex
		statePKRU:            {path: "task_struct.thread.pkru"},
		stateXSaveBytes:      xsaveBytes,
		stateBlocked:         {path: "task_struct.blocked"},
		stateSavedMask:       {path: "task_struct.saved_sigmask"},
		stateRestoresMask:    {path: "task_struct.restore_sigmask"},
		statePending:         {path: "task_struct.pending.signal"},
		stateChildren:        {path: "task_struct.children.next"},
		stateChildrenOfSelf:  {path: "task_struct.children.next>list_head.next"},
		stateSyscallWork:     {path: "task_struct.thread_info.syscall_work"},
		stateRing:            {path: "task_struct.io_uring", optional: true},
		stateRobustList:      {path: "task_struct.futex.robust_list|task_struct.robust_list"},
		stateRseq:            {path: "task_struct.rseq.usrptr|task_struct.rseq"},
		stateRseqBytes:       {path: "task_struct.rseq.len|task_struct.rseq_len", optional: true}, // Linux 6.3
		stateRseqSignature:   {path: "task_struct.rseq.sig|task_struct.rseq_sig"},
		stateSleepClock:      {path: block + "nanosleep.clockid"},
		stateSleepEnds:       {path: block + "nanosleep.expires"},
		stateFutexEnds:       {path: block + "futex.time"},
		statePollTimed:       {path: block + "poll.has_timeout"},
		statePollSeconds:     {path: block + "poll.tv_sec|" + block + "poll.end_time.tv_sec"},
		statePollNanoseconds: {path: block + "poll.tv_nsec|" + block + "poll.end_time.tv_nsec"},
		stateClock:           {path: pathClock},
	}
}

// settingResetOnFork is a bit field. The words from there on are ThreadState.Scheduling.
const settingResetOnFork = 3

// threadSettingProbes are ThreadState.Settings.
func threadSettingProbes(types *btf.Spec) ([]probe, error) {
	all := []probe{
		{path: "task_struct.pid"},
		{path: "task_struct.start_time"},
		{path: "task_struct.cred"}, // KEYCTL_SESSION_TO_PARENT
		settingResetOnFork:         {path: "task_struct.sched_reset_on_fork"},
		{path: "task_struct.cgroups"},
		{path: "task_struct.loginuid", optional: true},
		{path: "task_struct.timer_slack_ns"},
		{path: "task_struct.policy"},
		{path: "task_struct.static_prio"},
		{path: "task_struct.rt_priority"},
		{path: "task_struct.se.custom_slice", optional: true},
		{path: "task_struct.se.slice", optional: true},
		{path: "task_struct.dl.dl_runtime"},
		{path: "task_struct.dl.dl_deadline"},
		{path: "task_struct.dl.dl_period"},
		{path: "task_struct.dl.flags"},
		{path: "task_struct.uclamp_req", optional: true},
		{path: "task_struct.io_context>io_context.ioprio", optional: true},
		{path: "task_struct.core_cookie", optional: true},
		{path: "task_struct.mempolicy>mempolicy.nodes", optional: true}, // a cpuset rebinds it
	}
	_, bytes, err := resolvePath(types, "task_struct.cpus_mask")
	const cpuSetBytes = 128 // as much as an image holds
	for skip := 0; skip < min(bytes, cpuSetBytes); skip += 8 {
		all = append(all, probe{path: "task_struct.cpus_mask", skip: skip})
	}
	return all, err
}

// The words of processProbes.
const (
	processSpace = iota
	processBrk   = iota + len(SpaceStamp{}) - 1
	processExeMount
	processExe
	processFiles
	processFS
	processHandlers
	processUmask
	processRootMount
	processRoot
	processCwdMount
	processCwd
	processPending
	processThreads
	processFlags
	processStopping
	processProfTimer
	processProfInterval
	processVirtualTimer
	processVirtualInterval
	processTimerState
	processTimerEnds
	processTimerInterval
	processWords
)

const (
	viaMemory = "task_struct.mm>mm_struct."
	viaSignal = "task_struct.signal>signal_struct."
	viaFS     = "task_struct.fs>fs_struct."
)

func processProbes(types *btf.Spec) ([]probe, error) {
	_, timers, err := resolvePath(types, "signal_struct.it")
	return []probe{
		{path: "task_struct.mm"},
		{path: "task_struct.self_exec_id"},
		{path: viaMemory + "mm_lock_seq", bytes: 4, optional: true},
		{path: viaMemory + "map_count"},
		{path: viaMemory + "total_vm"},
		{path: viaMemory + "stack_vm"},
		processBrk:             {path: viaMemory + "brk"},
		processExeMount:        {path: viaMemory + "exe_file>file.f_path.mnt"},
		processExe:             {path: viaMemory + "exe_file>file.f_path.dentry"},
		processFiles:           {path: "task_struct.files"},
		processFS:              {path: "task_struct.fs"},
		processHandlers:        {path: "task_struct.sighand"},
		processUmask:           {path: viaFS + "umask"},
		processRootMount:       {path: viaFS + "root.mnt"},
		processRoot:            {path: viaFS + "root.dentry"},
		processCwdMount:        {path: viaFS + "pwd.mnt"},
		processCwd:             {path: viaFS + "pwd.dentry"},
		processPending:         {path: viaSignal + "shared_pending.signal"},
		processThreads:         {path: viaSignal + "nr_threads"},
		processFlags:           {path: viaSignal + "flags"},
		processStopping:        {path: viaSignal + "group_stop_count"},
		processProfTimer:       {path: viaSignal + "it"}, // struct cpu_itimer is the expiry and the interval
		processProfInterval:    {path: viaSignal + "it", skip: 8},
		processVirtualTimer:    {path: viaSignal + "it", skip: timers / 2},
		processVirtualInterval: {path: viaSignal + "it", skip: timers/2 + 8},
		processTimerState:      {path: viaSignal + "real_timer.is_queued|" + viaSignal + "real_timer.state"},
		processTimerEnds:       {path: viaSignal + "real_timer.node.expires"},
		processTimerInterval:   {path: viaSignal + "it_real_incr"},
	}, err
}

// processSettingProbes are the process's part of Snapshot.Settings, before its limits and signal actions.
var processSettingProbes = []probe{
	{path: "task_struct.self_exec_id"},
	{path: "task_struct.real_parent>task_struct.tgid"},
	{path: "task_struct.exit_signal"},
	{path: viaSignal + "tty>tty_struct.driver"},
	{path: viaSignal + "tty>tty_struct.index"},
	{path: viaSignal + "oom_score_adj"},
	{path: viaMemory + "flags"}, // coredump_filter
	{path: viaMemory + "membarrier_state", optional: true},
}

// groupOffsets lead to the number of a process's group: signal->pids[PIDTYPE_PGID]->numbers[0].nr.
func groupOffsets(types *btf.Spec) ([]int32, error) {
	const pidTypePGID = 2
	offsets, _, err := resolvePath(types, viaSignal+"pids>pid.numbers")
	if err == nil {
		offsets[1] += 8 * pidTypePGID
	}
	return offsets, err
}

// Sizes of the blocks.
const (
	registerBytes = 21 * 8       // struct pt_regs
	groupBytes    = 8            // of struct upid: the number and padding
	limitBytes    = 16 * 16      // RLIM_NLIMITS of struct rlimit
	actionBytes   = 64 * (4 * 8) // _NSIG of struct k_sigaction
)

// A snapshotLayout says where the parts of a record are, in bytes.
type snapshotLayout struct {
	state, settings, registers, xsave, thread int // the last is the size of a thread's record
	process                                   int // the size of what follows the main thread's record

	// Bit fields, within their words.
	frozen, restoresMask, resetOnFork kmem.Field
}

// snapshotProgram returns the body of the iterator.
func snapshotProgram(types *btf.Spec) (l snapshotLayout, body asm.Instructions, err error) {
	fpstate, err := fpstateProbe(types)
	if err != nil {
		return l, nil, err
	}
	size, area := fpstate, fpstate
	size.path, area.path = fpstate.path+">fpstate.size", fpstate.path+">fpstate.regs"
	xsaveBytes, err := ownXSaveBytes(size)
	if err != nil {
		return l, nil, err
	}

	var errs []error
	words := func(probes []probe, err error) int {
		reading, failed := writeWords(types, probes)
		body, errs = append(body, reading...), append(errs, err, failed)
		return 8 * len(probes)
	}
	blockAt := func(offsets []int32, err error, bytes int) int {
		if errs = append(errs, err); err == nil {
			body = slices.Concat(body, loadAddress(offsets), writeBlock(bytes))
		}
		return bytes
	}
	block := func(p probe, bytes int) int {
		offsets, _, err := p.resolve(types)
		return blockAt(offsets, err, bytes)
	}
	bit := func(member string) kmem.Field {
		var task *btf.Struct
		if err := types.TypeByName("task_struct", &task); err != nil {
			errs = append(errs, err)
			return kmem.Field{}
		}
		f, _ := kmem.Find(task, member) // its probe reports a missing one
		return f.Within(-f.Offset())
	}

	l.frozen, l.restoresMask, l.resetOnFork = bit("frozen"), bit("restore_sigmask"), bit("sched_reset_on_fork")
	l.state = words(threadProbes())
	l.settings = l.state + words(stateProbes(size), nil)
	l.registers = l.settings + words(threadSettingProbes(types))
	body = append(body, asm.Mov.Reg(asm.R1, asm.R7), asm.FnTaskPtRegs.Call(), asm.Mov.Reg(asm.R8, asm.R0))
	body = append(body, writeBlock(registerBytes)...)
	l.xsave = l.registers + registerBytes
	l.thread = l.xsave + block(area, xsaveBytes)

	tid, err1 := fieldOffset(types, "task_struct", "pid")
	pid, err2 := fieldOffset(types, "task_struct", "tgid")
	body = append(body, asm.LoadMem(asm.R1, asm.R7, tid, asm.Word), asm.LoadMem(asm.R2, asm.R7, pid, asm.Word), asm.JNE.Reg(asm.R1, asm.R2, "out"))
	l.process = words(processProbes(types))
	l.process += words(processSettingProbes, nil)
	group, err := groupOffsets(types)
	l.process += blockAt(group, err, groupBytes)
	l.process += block(probe{path: viaSignal + "rlim"}, limitBytes)
	l.process += block(probe{path: "task_struct.sighand>sighand_struct.action"}, actionBytes)
	return l, body, errors.Join(append(errs, err1, err2)...)
}

// fpstateProbe leads to a thread's struct fpstate. Since Linux 6.16, struct fpu follows the task_struct.
func fpstateProbe(types *btf.Spec) (probe, error) {
	if kmem.Has(types, "task_struct", "thread.fpu") {
		return probe{path: "task_struct.thread.fpu.fpstate"}, nil
	}
	var task *btf.Struct
	if err := types.TypeByName("task_struct", &task); err != nil {
		return probe{}, err
	}
	offset, err := fieldOffset(types, "fpu", "fpstate")
	return probe{path: "task_struct.thread_info", beyond: int(task.Size) + int(offset)}, err
}

// ownXSaveBytes is the size of this process's XSAVE area. Only a thread that uses AMX has a larger one.
func ownXSaveBytes(size probe) (bytes int, err error) {
	p, err := newProber("task", []probe{size})
	if err != nil {
		return 0, err
	}
	defer p.program.Close()
	err = p.each(os.Getpid(), func(r record) bool {
		bytes = int(r.word(0)+7) &^ 7
		return false
	})
	const least, most = 576, 8 << 10
	if err == nil && (bytes < least || bytes > most) {
		err = errors.New("implausible size of the XSAVE area")
	}
	return bytes, err
}
