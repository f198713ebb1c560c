// Package procfs forwards to the internal packages that read /proc and the
// kernel's memory.
//
// Deprecated: the package is kept for existing importers and gains no features.
package procfs

import (
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// FDInfo is [procfs.FDInfo].
//
// Deprecated: internal to Pagurus.
type FDInfo = procfs.FDInfo

// Line is [procfs.Line].
//
// Deprecated: internal to Pagurus.
type Line = procfs.Line

// Deprecated: internal to Pagurus.
func ParseFDInfo(data []byte) (FDInfo, error) { return procfs.ParseFDInfo(data) }

// Deprecated: internal to Pagurus.
func Word(value, name string) (string, bool) { return procfs.Word(value, name) }

// Lock is [procfs.Lock].
//
// Deprecated: internal to Pagurus.
type Lock = procfs.Lock

// Deprecated: internal to Pagurus.
func Locks() (all []Lock, err error) { return procfs.Locks() }

// Limit is [procfs.Limit].
//
// Deprecated: internal to Pagurus.
type Limit = procfs.Limit

// LimitCount is [procfs.LimitCount].
//
// Deprecated: internal to Pagurus.
const LimitCount = procfs.LimitCount

// Deprecated: internal to Pagurus.
func ParseLimits(data []byte) ([LimitCount]Limit, error) { return procfs.ParseLimits(data) }

// FDLink is [procfs.FDLink].
//
// Deprecated: internal to Pagurus.
type FDLink = procfs.FDLink

// Deprecated: internal to Pagurus.
func OpensThreads() bool { return procfs.OpensThreads() }

// VMA is [procfs.VMA].
//
// Deprecated: internal to Pagurus.
type VMA = procfs.VMA

// Deprecated: internal to Pagurus.
func ParseMaps(data []byte) ([]VMA, error) { return procfs.ParseMaps(data) }

// Meminfo is [procfs.Meminfo].
//
// Deprecated: internal to Pagurus.
type Meminfo = procfs.Meminfo

// Deprecated: internal to Pagurus.
func ReadMeminfo() (Meminfo, error) { return procfs.ReadMeminfo() }

// Deprecated: internal to Pagurus.
func ParseMeminfo(data []byte) (Meminfo, error) { return procfs.ParseMeminfo(data) }

// ErrGone is [procfs.ErrGone].
//
// Deprecated: internal to Pagurus.
var ErrGone = procfs.ErrGone

// Process is [procfs.Process].
//
// Deprecated: internal to Pagurus.
type Process = procfs.Process

// Deprecated: internal to Pagurus.
func All() ([]int, error) { return procfs.All() }

// Deprecated: internal to Pagurus.
func CutDeleted(path string) (string, bool) { return procfs.CutDeleted(path) }

// Rollup is [procfs.Rollup].
//
// Deprecated: internal to Pagurus.
type Rollup = procfs.Rollup

// VMFlags is [procfs.VMFlags].
//
// Deprecated: internal to Pagurus.
type VMFlags = procfs.VMFlags

// Deprecated: internal to Pagurus.
func ParseSmaps(data []byte) (map[uint64]VMFlags, error) { return procfs.ParseSmaps(data) }

// Stat is [procfs.Stat].
//
// Deprecated: internal to Pagurus.
type Stat = procfs.Stat

// Deprecated: internal to Pagurus.
func ParseStat(data []byte) (Stat, error) { return procfs.ParseStat(data) }

// Status is [procfs.Status].
//
// Deprecated: internal to Pagurus.
type Status = procfs.Status

// Deprecated: internal to Pagurus.
func ParseStatus(data []byte) (Status, error) { return procfs.ParseStatus(data) }

// Timer is [procfs.Timer].
//
// Deprecated: internal to Pagurus.
type Timer = procfs.Timer

// Deprecated: internal to Pagurus.
func ParseTimers(data []byte) ([]Timer, error) { return procfs.ParseTimers(data) }

// DescriptorReader is [kstate.DescriptorReader].
//
// Deprecated: internal to Pagurus.
type DescriptorReader = kstate.DescriptorReader

// Descriptor is [kstate.Descriptor].
//
// Deprecated: internal to Pagurus.
type Descriptor = kstate.Descriptor

// OpenFile is [kstate.OpenFile].
//
// Deprecated: internal to Pagurus.
type OpenFile = kstate.OpenFile

// Deprecated: internal to Pagurus.
func NewDescriptorReader() (*DescriptorReader, error) { return kstate.NewDescriptorReader() }

// IPCReader is [kstate.IPCReader].
//
// Deprecated: internal to Pagurus.
type IPCReader = kstate.IPCReader

// Deprecated: internal to Pagurus.
func NewIPCReader() (*IPCReader, error) { return kstate.NewIPCReader() }

// Unseen is [kstate.Unseen].
//
// Deprecated: internal to Pagurus.
const Unseen = kstate.Unseen

// PendingReader is [kstate.PendingReader].
//
// Deprecated: internal to Pagurus.
type PendingReader = kstate.PendingReader

// Deprecated: internal to Pagurus.
func NewPendingReader() (*PendingReader, error) { return kstate.NewPendingReader() }

// SleepReader is [kstate.SleepReader].
//
// Deprecated: internal to Pagurus.
type SleepReader = kstate.SleepReader

// Sleep is [kstate.Sleep].
//
// Deprecated: internal to Pagurus.
type Sleep = kstate.Sleep

// Deprecated: internal to Pagurus.
func NewSleepReader() (*SleepReader, error) { return kstate.NewSleepReader() }

// SemaphoreUse is [kstate.SemaphoreUse].
//
// Deprecated: internal to Pagurus.
type SemaphoreUse = kstate.SemaphoreUse

// Undo is [kstate.Undo].
//
// Deprecated: internal to Pagurus.
type Undo = kstate.Undo

// QueueUse is [kstate.QueueUse].
//
// Deprecated: internal to Pagurus.
type QueueUse = kstate.QueueUse

// TaskReader is [kstate.TaskReader].
//
// Deprecated: internal to Pagurus.
type TaskReader = kstate.TaskReader

// Task is [kstate.Task].
//
// Deprecated: internal to Pagurus.
type Task = kstate.Task

// Deprecated: internal to Pagurus.
func NewTaskReader() (*TaskReader, error) { return kstate.NewTaskReader() }

// TerminalReader is [kstate.TerminalReader].
//
// Deprecated: internal to Pagurus.
type TerminalReader = kstate.TerminalReader

// TerminalState is [kstate.TerminalState].
//
// Deprecated: internal to Pagurus.
type TerminalState = kstate.TerminalState

// Deprecated: internal to Pagurus.
func NewTerminalReader() (*TerminalReader, error) { return kstate.NewTerminalReader() }

// FlagReader is [kstate.FlagReader].
//
// Deprecated: internal to Pagurus.
type FlagReader = kstate.FlagReader

// Deprecated: internal to Pagurus.
func NewFlagReader() (*FlagReader, error) { return kstate.NewFlagReader() }

// Unescape undoes what the kernel writes in paths for characters that would be separators (mangle_path, fs/seq_file.c).
//
// Deprecated: use github.com/moby/sys/mountinfo.
var Unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`, `\043`, "#").Replace
