package kstate

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A ThreadReader reads all threads of a stopped process in one pass. A nil reader, as on a kernel
// without BTF, knows of none. It may be used from any goroutine.
type ThreadReader struct {
	prober *prober
	domain domainLocator
	// noDomain is why the domain was not located.
	noDomain error
}

// A Thread is what a ThreadReader reads.
type Thread struct {
	// Class is equal for threads that have the same classProbes at this moment. It holds kernel addresses, so
	// it says nothing about another pass.
	Class string

	Name                    string
	AltStack, AltStackBytes uint64
	AltStackFlags           uint32 // as passed to sigaltstack(2)
	ClearTID                uint64
	Landlock                bool // it is in a Landlock domain; see ReadsLandlock
}

// classProbes and credentialProbes cover all state that kinds read once for a class.
var classProbes = []probe{
	{path: "task_struct.flags"}, // I/O flusher, machine check policy; first, for decode
	{path: "task_struct.nsproxy"},
	{path: "task_struct.files"},
	{path: "task_struct.fs"},
	{path: "task_struct.atomic_flags"},      // no_new_privs, speculation control
	{path: "task_struct.thread_info.flags"}, // TSC and CPUID faulting, L1D flush
	{path: "task_struct.personality"},
	{path: "task_struct.pdeath_signal"},
	{path: "task_struct.timer_slack_ns"},
	{path: "task_struct.seccomp.mode"},
	{path: "task_struct.seccomp.filter"},
	{path: "task_struct.mempolicy", optional: true},
	{path: "task_struct.core_cookie", optional: true},
	{path: "task_struct.loginuid", optional: true},
	{path: "task_struct.thread.io_bitmap", optional: true},
	{path: "task_struct.thread.features", optional: true}, // shadow stack
}

// The words that precede the class.
const (
	threadNumber = iota
	threadName
	_
	threadAltStack
	threadAltStackBytes
	threadAltStackFlags
	threadClearTID
	threadCredentials
)

// NewThreadReader loads the BPF program.
func NewThreadReader() (*ThreadReader, error) {
	probes, err := threadProbes()
	var p *prober
	if err == nil {
		p, err = newProber("task", probes)
	}
	if err != nil {
		return nil, fmt.Errorf("loading the BPF thread settings iterator: %w", err)
	}
	r := &ThreadReader{prober: p}
	r.domain, r.noDomain = locateDomain(p)
	return r, nil
}

// threadProbes lists the words from which a [Thread] is decoded.
func threadProbes() ([]probe, error) {
	id, err := ownIDProbe()
	return slices.Concat([]probe{
		id,
		{path: "task_struct.comm"},
		{path: "task_struct.comm", skip: 8},
		{path: "task_struct.sas_ss_sp"},
		{path: "task_struct.sas_ss_size"},
		{path: "task_struct.sas_ss_flags"},
		{path: "task_struct.clear_child_tid"},
	}, credentialProbes(), classProbes), err
}

// ReadsLandlock reports whether Thread.Landlock is valid.
func (r *ThreadReader) ReadsLandlock() bool { return r != nil && r.domain.known }

// LandlockError returns why a loaded reader cannot read Landlock domains, or nil.
func (r *ThreadReader) LandlockError() error {
	if r == nil || r.noDomain == nil {
		return nil
	}
	return fmt.Errorf("locating Landlock domains: %w", r.noDomain)
}

// ownIDProbe reads a thread's ID in this process's PID namespace.
func ownIDProbe() (probe, error) {
	types, err := kmem.Types()
	if err != nil {
		return probe{}, err
	}
	var upid *btf.Struct // its first member is the number
	if err := types.TypeByName("upid", &upid); err != nil {
		return probe{}, err
	}
	levels, err := newProber("task", []probe{{path: "task_struct.thread_pid>pid.level"}})
	if err != nil {
		return probe{}, err
	}
	defer levels.program.Close()
	id := probe{path: "task_struct.thread_pid>pid.numbers", bytes: 4}
	err = levels.each(os.Getpid(), func(r record) bool {
		id.skip = int(r.word(0)) * int(upid.Size)
		return false
	})
	return id, err
}

// Close unloads the program.
func (r *ThreadReader) Close() error {
	if r == nil {
		return nil
	}
	return r.prober.program.Close()
}

// Threads reads the threads of a process, by ID.
func (r *ThreadReader) Threads(p procfs.Process) (map[int]Thread, error) {
	if r == nil {
		return nil, nil
	}
	var records []record
	err := r.prober.each(p.PID, func(r record) bool {
		records = append(records, slices.Clone(r))
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("iterating over the threads of process %d: %w", p.PID, err)
	}
	return r.decode(records), nil
}

// decode changes the records.
func (r *ThreadReader) decode(records []record) map[int]Thread {
	credentials := make([]record, len(records))
	sandboxed := make([]bool, len(records))
	for i, record := range records {
		credentials[i], sandboxed[i] = record[8*threadCredentials:], r.domain.sandboxed(record)
	}
	normalizeCredentials(credentials)
	all := make(map[int]Thread, len(records))
	for i, r := range records {
		const history = 0x40 | 0x100 // PF_FORKNOEXEC and PF_SUPERPRIV set a main thread apart from those that it creates
		flags := r[len(r)-8*len(classProbes):]
		binary.NativeEndian.PutUint64(flags, flags.word(0)&^history)
		all[int(r.word(threadNumber))] = Thread{
			Class: string(r[8*threadCredentials:]), Name: unix.ByteSliceToString(r[8*threadName : 8*threadAltStack]),
			AltStack: r.word(threadAltStack), AltStackBytes: r.word(threadAltStackBytes), AltStackFlags: uint32(r.word(threadAltStackFlags)),
			ClearTID: r.word(threadClearTID), Landlock: sandboxed[i],
		}
	}
	return all
}
